// The scenarios about share groups. Each group has the name of its topic.
package main

import (
	"context"
	"fmt"
	"strconv"
	"strings"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
)

func init() {
	scenarios = append(scenarios,
		scenario{"share-members", shareMembers},
		scenario{"share-outcomes", shareOutcomes},
		scenario{"share-delivery-limit", shareDeliveryLimit},
		scenario{"share-renew", shareRenew},
		scenario{"share-read-committed", shareReadCommitted})
}

func queue(ctx context.Context, count int, level string) string {
	topic, sender := newTopic(ctx, 1, nil), client()
	defer sender.Close()
	group := kmsg.IncrementalAlterConfigsRequestResource{ResourceType: 32, ResourceName: topic}
	for name, value := range map[string]string{
		"share.auto.offset.reset": "earliest", "share.delivery.count.limit": "2", "share.isolation.level": level,
	} {
		group.Configs = append(group.Configs, kmsg.IncrementalAlterConfigsRequestResourceConfig{Name: name, Value: &value})
	}
	request := kmsg.NewPtrIncrementalAlterConfigsRequest()
	request.Resources = append(request.Resources, group)
	check(kerr.ErrorForCode(must(request.RequestWith(ctx, sender)).Resources[0].ErrorCode))
	send(ctx, sender, topic, count)
	return topic
}

func shareMember(topic string, maxRecords int32) *kgo.Client {
	confirmed := kgo.ShareAckCallback(func(_ *kgo.Client, results kgo.ShareAckResults) { check(results.Error()) })
	return must(kgo.NewClient(kgo.SeedBrokers(bootstrap), kgo.ShareGroup(topic), kgo.ConsumeTopics(topic),
		kgo.ShareMaxRecords(maxRecords), kgo.ShareMaxRecordsStrict(), confirmed))
}

// take acknowledges records with the types in turn, and returns their values and delivery counts.
func take(ctx context.Context, member *kgo.Client, count int, types ...kgo.AckStatus) string {
	var found []string
	for len(found) < count {
		fetches := member.PollFetches(ctx)
		check(fetches.Err())
		for _, each := range fetches.Records() {
			each.Ack(types[len(found)%len(types)])
			found = append(found, fmt.Sprintf("%s:%d", each.Value, each.DeliveryCount()))
		}
		check(member.FlushAcks(ctx))
	}
	return strings.Join(found, " ")
}

func shareMembers(ctx context.Context) {
	topic := queue(ctx, 4, "read_uncommitted")
	one := shareMember(topic, 2)
	defer one.Close()
	same(take(ctx, one, 2, kgo.AckAccept), "0:1 1:1", "records of the first")
	two := shareMember(topic, 2)
	defer two.Close()
	same(take(ctx, two, 2, kgo.AckAccept), "2:1 3:1", "records of the second")
}

func shareOutcomes(ctx context.Context) {
	topic := queue(ctx, 3, "read_uncommitted")
	member := shareMember(topic, 3)
	same(take(ctx, member, 3, kgo.AckRelease, kgo.AckAccept, kgo.AckReject), "0:1 1:1 2:1", "records")
	member.Close()
	fmt.Println("restart")
	must(input.ReadString('\n'))
	member = shareMember(topic, 3)
	defer member.Close()
	same(take(ctx, member, 1, kgo.AckAccept), "0:2", "records after the restart")
}

func shareDeliveryLimit(ctx context.Context) {
	member := shareMember(queue(ctx, 2, "read_uncommitted"), 1)
	defer member.Close()
	same(take(ctx, member, 3, kgo.AckRelease), "0:1 0:2 1:1", "records")
}

func shareRenew(ctx context.Context) {
	member := shareMember(queue(ctx, 2, "read_uncommitted"), 1)
	defer member.Close()
	record := receive(ctx, member, 1)[0]
	for _, status := range []kgo.AckStatus{kgo.AckRenew, kgo.AckAccept} {
		record.Ack(status)
		check(member.FlushAcks(ctx))
	}
	same(take(ctx, member, 1, kgo.AckAccept), "1:1", "next record")
}

func shareReadCommitted(ctx context.Context) {
	topic := queue(ctx, 0, "read_committed")
	sender := client(kgo.TransactionalID(topic))
	defer sender.Close()
	for value, end := range []kgo.TransactionEndTry{kgo.TryCommit, kgo.TryAbort, kgo.TryCommit} {
		check(sender.BeginTransaction())
		check(sender.ProduceSync(ctx, &kgo.Record{Topic: topic, Value: []byte(strconv.Itoa(value))}).FirstErr())
		check(sender.EndTransaction(ctx, end))
	}
	member := shareMember(topic, 10)
	defer member.Close()
	same(take(ctx, member, 2, kgo.AckAccept), "0:1 2:1", "records")
}
