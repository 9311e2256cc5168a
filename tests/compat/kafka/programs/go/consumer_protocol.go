// The scenarios about the consumer protocol (KIP-848).
package main

import (
	"context"

	"github.com/twmb/franz-go/pkg/kgo"
)

func init() {
	scenarios = append(scenarios,
		scenario{"consumer-rebalance", func(ctx context.Context) { joinNew(ctx, "consumer", kgo.ServerSideBalancer()) }},
		scenario{"consumer-migration", func(ctx context.Context) { joinNew(ctx, "classic") }},
		scenario{"consumer-static", func(ctx context.Context) { restartStatic(ctx, kgo.ServerSideBalancer()) }},
		scenario{"consumer-commit", func(ctx context.Context) { restart(ctx, true, kgo.ServerSideBalancer()) }},
		scenario{"consumer-pattern", pattern},
	)
}

func hasType(ctx context.Context, group, kind string) bool {
	_, isListed := must(admin.ListGroupsByType(ctx, []string{kind}))[group]
	return isListed
}

// joinNew lets a member with the consumer protocol join a first member, and leave again.
func joinNew(ctx context.Context, kindAfter string, options ...kgo.Opt) {
	topic := newTopic(ctx, 4, nil)
	first := join(ctx, topic, topic, options...)
	defer first.leave()
	untilOwned(4, 4, first)
	second := join(ctx, topic, topic, kgo.ServerSideBalancer())
	untilOwned(2, 4, first, second)
	same(len(first.takeRevoked()), 2, "number of revoked partitions")
	same(hasType(ctx, topic, "consumer"), true, "the group has the consumer protocol")
	second.leave()
	untilOwned(4, 4, first)
	same(hasType(ctx, topic, kindAfter), true, "the group is of the kind "+kindAfter)
}

func pattern(ctx context.Context) {
	topic := newTopic(ctx, 1, nil)
	sender := client()
	defer sender.Close()
	send(ctx, sender, topic, 1)
	reader := member(topic, topic+"(-later)?", kgo.ConsumeRegex(), kgo.ServerSideBalancer())
	defer reader.Close()
	receive(ctx, reader, 1)
	must(admin.CreateTopic(ctx, 2, 1, nil, topic+"-later"))
	send(ctx, sender, topic+"-later", 1)
	same(receive(ctx, reader, 1)[0].Topic, topic+"-later", "topic of the record")
	same(hasType(ctx, topic, "consumer"), true, "the group has the consumer protocol")
}
