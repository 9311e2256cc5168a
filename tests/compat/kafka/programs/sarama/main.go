// The scenarios with Sarama that produce and consume records.
package main

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"sync"
	"time"

	"github.com/IBM/sarama"
)

const library = "github.com/IBM/sarama"

type option = func(*sarama.Config)

var scenarios = []scenario{
	{"produce-none", func(context.Context) { roundTrip(compression(sarama.CompressionNone)) }},
	{"produce-gzip", func(context.Context) { roundTrip(compression(sarama.CompressionGZIP)) }},
	{"produce-snappy", func(context.Context) { roundTrip(compression(sarama.CompressionSnappy)) }},
	{"produce-lz4", func(context.Context) { roundTrip(compression(sarama.CompressionLZ4)) }},
	{"produce-zstd", func(context.Context) { roundTrip(compression(sarama.CompressionZSTD)) }},
	{"idempotent-producer", func(context.Context) { roundTrip(idempotent) }},
	{"headers", headers},
	{"tombstones", tombstones},
	{"skipped-offsets", skippedOffsets},
	{"assign", assign},
	{"seek", seek},
	{"offsets-for-times", offsetsForTimes},
	{"group-rebalance", func(ctx context.Context) { rebalance(ctx, sarama.NewBalanceStrategyRange(), 4) }},
	{"cooperative-rebalance", func(ctx context.Context) { rebalance(ctx, sarama.NewBalanceStrategyCooperativeSticky(), 2) }},
	{"static-membership", restartStatic},
	{"manual-commit", func(ctx context.Context) { restart(ctx, true) }},
	{"auto-commit", func(ctx context.Context) { restart(ctx, false) }},
}

func init() {
	for _, name := range []string{"rebalance", "migration", "static", "commit", "pattern"} {
		absent["consumer-"+name] = "only the classic protocol"
	}
	for _, name := range []string{"members", "outcomes", "delivery-limit", "renew", "read-committed"} {
		absent["share-"+name] = "no share consumer"
	}
}

func configWith(options ...option) *sarama.Config {
	config := sarama.NewConfig()
	config.Version = sarama.MaxVersion
	config.Producer.Return.Successes = true
	config.Producer.Partitioner = sarama.NewManualPartitioner
	config.Consumer.Offsets.Initial = sarama.OffsetOldest
	config.Consumer.MaxWaitTime = 100 * time.Millisecond
	config.Consumer.Group.Heartbeat.Interval = 200 * time.Millisecond
	for _, change := range options {
		change(config)
	}
	return config
}

func compression(codec sarama.CompressionCodec) option {
	return func(config *sarama.Config) { config.Producer.Compression = codec }
}

func idempotent(config *sarama.Config) {
	config.Producer.Idempotent = true
	config.Producer.RequiredAcks = sarama.WaitForAll
	config.Net.MaxOpenRequests = 1
}

func producer(options ...option) sarama.SyncProducer {
	return must(sarama.NewSyncProducer([]string{bootstrap}, configWith(options...)))
}

func record(topic string, partition int32, value int) *sarama.ProducerMessage {
	return &sarama.ProducerMessage{Topic: topic, Partition: partition, Value: sarama.StringEncoder(strconv.Itoa(value))}
}

func store(records ...*sarama.ProducerMessage) {
	sender := producer()
	defer sender.Close()
	check(sender.SendMessages(records))
}

// send produces records with the values 0, 1, ...
func send(topic string, count int, options ...option) {
	sender := producer(options...)
	defer sender.Close()
	for number := range count {
		_, _, err := sender.SendMessage(record(topic, 0, number))
		check(err)
	}
}

func receive(source <-chan *sarama.ConsumerMessage, count int) (found []*sarama.ConsumerMessage) {
	for range count {
		found = append(found, <-source)
	}
	return found
}

func read(topic string, partition int32, offset int64, count int, options ...option) []*sarama.ConsumerMessage {
	consumer := must(sarama.NewConsumer([]string{bootstrap}, configWith(options...)))
	defer consumer.Close()
	reader := must(consumer.ConsumePartition(topic, partition, offset))
	defer reader.Close()
	return receive(reader.Messages(), count)
}

func values(found []*sarama.ConsumerMessage) (numbers []int) {
	for _, each := range found {
		numbers = append(numbers, must(strconv.Atoi(string(each.Value))))
	}
	return numbers
}

func roundTrip(setting option) {
	topic := newTopic(1, nil)
	send(topic, records, setting)
	found := read(topic, 0, 0, records)
	same(values(found), numbers(0, records), "records")
	same(found[records-1].Offset, int64(records-1), "last offset")
}

func headers(context.Context) {
	sent := record(newTopic(1, nil), 0, 0)
	sent.Headers = []sarama.RecordHeader{
		{Key: []byte("a"), Value: []byte("1")}, {Key: []byte("a"), Value: []byte{}}, {Key: []byte("b")},
	}
	store(sent)
	var found []sarama.RecordHeader
	for _, header := range read(sent.Topic, 0, 0, 1)[0].Headers {
		found = append(found, *header)
	}
	same(found, sent.Headers, "headers")
}

func skippedOffsets(context.Context) {
	// This version sends the same Fetch as kafka-go.
	old := func(config *sarama.Config) { config.Version = sarama.V2_1_0_0 }
	same(values(read("skipped-offsets", 0, sarama.OffsetOldest, 3, old)), numbers(0, 3), "records")
	same(values(read("skipped-offsets", 0, sarama.OffsetOldest, 3)), numbers(0, 3), "records")
}

func tombstones(context.Context) {
	topic := newTopic(1, nil)
	store(&sarama.ProducerMessage{Topic: topic, Key: sarama.StringEncoder("k")}, record(topic, 0, 1))
	found := read(topic, 0, 0, 2)
	same([][]byte{found[0].Key, found[0].Value, found[1].Key}, [][]byte{[]byte("k"), nil, nil}, "keys and value")
}

func assign(context.Context) {
	topic := newTopic(2, nil)
	store(record(topic, 0, 0), record(topic, 1, 1))
	same(values(append(read(topic, 0, 0, 1), read(topic, 1, 0, 1)...)), []int{0, 1}, "records")
}

func seek(context.Context) {
	topic := newTopic(1, nil)
	send(topic, records)
	same(values(read(topic, 0, 70, 1)), []int{70}, "record")
	same(values(read(topic, 0, sarama.OffsetOldest, 1)), []int{0}, "record")

	consumer := must(sarama.NewConsumer([]string{bootstrap}, configWith()))
	defer consumer.Close()
	reader := must(consumer.ConsumePartition(topic, 0, sarama.OffsetNewest))
	defer reader.Close()
	send(topic, 1)
	same((<-reader.Messages()).Offset, int64(records), "offset at the end")
}

func offsetsForTimes(context.Context) {
	topic, start := newTopic(1, nil), time.Now().UnixMilli()-1000
	for number := range 10 {
		sent := record(topic, 0, number)
		sent.Timestamp = time.UnixMilli(start + int64(number)*10)
		store(sent)
	}
	client := must(sarama.NewClient([]string{bootstrap}, configWith()))
	defer client.Close()
	for _, each := range [][2]int64{{0, 0}, {45, 5}, {90, 9}, {91, -1}} {
		same(must(client.GetOffset(topic, 0, start+each[0])), each[1], fmt.Sprint(each[0], " ms"))
	}
}

// member belongs to a group, and notes which partitions it owns and how many it had to give up.
type member struct {
	lock         sync.Mutex
	owned        map[int32]bool
	revokedCount int
	session      sarama.ConsumerGroupSession
	received     chan *sarama.ConsumerMessage
	leave        func()
}

func join(ctx context.Context, group, topic string, options ...option) *member {
	return joinAt(ctx, bootstrap, group, topic, options...)
}

func joinAt(ctx context.Context, address, group, topic string, options ...option) *member {
	consumer := must(sarama.NewConsumerGroup([]string{address}, group, configWith(options...)))
	ctx, cancel := context.WithCancel(ctx)
	one := &member{owned: map[int32]bool{}, received: make(chan *sarama.ConsumerMessage, 2*records)}
	one.leave = func() {
		cancel()
		consumer.Close()
	}
	go func() {
		for ctx.Err() == nil {
			consumer.Consume(ctx, []string{topic}, one)
		}
	}()
	return one
}

func (*member) Setup(sarama.ConsumerGroupSession) error   { return nil }
func (*member) Cleanup(sarama.ConsumerGroupSession) error { return nil }

func (one *member) ConsumeClaim(session sarama.ConsumerGroupSession, claim sarama.ConsumerGroupClaim) error {
	one.lock.Lock()
	one.owned[claim.Partition()] = true
	one.session = session
	one.lock.Unlock()

	for each := range claim.Messages() {
		one.received <- each
	}

	one.lock.Lock()
	defer one.lock.Unlock()
	delete(one.owned, claim.Partition())
	one.revokedCount++
	return nil
}

// state returns the member's partitions, and how many it has given up so far.
func (one *member) state() ([]int32, int) {
	one.lock.Lock()
	defer one.lock.Unlock()
	return slices.Sorted(maps.Keys(one.owned)), one.revokedCount
}

func untilOwned(count int, members ...*member) {
	until(func() bool {
		all := map[int32]bool{}
		for _, one := range members {
			owned, _ := one.state()
			if len(owned) != count {
				return false
			}
			for _, partition := range owned {
				all[partition] = true
			}
		}
		return len(all) == count*len(members)
	}, fmt.Sprintf("%d members own %d partitions each", len(members), count))
}

func rebalance(ctx context.Context, strategy sarama.BalanceStrategy, expectedCount int) {
	setting := func(config *sarama.Config) {
		config.Consumer.Group.Rebalance.GroupStrategies = []sarama.BalanceStrategy{strategy}
	}
	topic, group := newTopic(4, nil), unique("group")
	first := join(ctx, group, topic, setting)
	defer first.leave()
	untilOwned(4, first)

	second := join(ctx, group, topic, setting)
	untilOwned(2, first, second)
	_, revokedCount := first.state()
	same(revokedCount, expectedCount, "number of revoked partitions")
	second.leave()
	untilOwned(4, first)
}

func restartStatic(ctx context.Context) {
	named := func(id string) option {
		return func(config *sarama.Config) { config.Consumer.Group.InstanceId = id }
	}
	topic, group := newTopic(4, nil), unique("group")
	one, two := join(ctx, group, topic, named("one")), join(ctx, group, topic, named("two"))
	defer one.leave()
	untilOwned(2, one, two)
	ownedBefore, _ := two.state()
	_, revokedBefore := one.state()

	two.leave()
	two = join(ctx, group, topic, named("two"))
	defer two.leave()
	untilOwned(2, one, two)
	owned, _ := two.state()
	_, revokedCount := one.state()
	same(owned, ownedBefore, "partitions after the restart")
	same(revokedCount, revokedBefore, "number of partitions revoked from the other member")
}

// committedGroup returns a group without members that has committed ten of a new topic's twenty records.
func committedGroup(ctx context.Context, isManual bool) (group, topic string) {
	topic, group = newTopic(1, nil), unique("group")
	send(topic, 20)
	one := join(ctx, group, topic, func(config *sarama.Config) { config.Consumer.Offsets.AutoCommit.Enable = !isManual })
	defer one.leave()

	tenth := receive(one.received, 10)[9]
	one.session.MarkMessage(tenth, "")
	if isManual {
		one.session.Commit()
	}
	until(func() bool { return committed(group, topic) == 10 }, "the committed offset")
	return group, topic
}

func restart(ctx context.Context, isManual bool) {
	group, topic := committedGroup(ctx, isManual)
	restartBroker()
	send(topic, 1)
	one := join(ctx, group, topic)
	defer one.leave()
	same(values(receive(one.received, 11)), append(numbers(10, 20), 0), "records after the restart")
}
