// The scenarios with kafka-go that produce and consume records.
package main

import (
	"context"
	"strconv"
	"strings"
	"time"

	"github.com/segmentio/kafka-go"
	"github.com/segmentio/kafka-go/sasl"
	"github.com/segmentio/kafka-go/sasl/plain"
	"github.com/segmentio/kafka-go/sasl/scram"
)

const library = "github.com/segmentio/kafka-go"

var scenarios = []scenario{
	{"produce-none", roundTrip(0)},
	{"produce-gzip", roundTrip(kafka.Gzip)},
	{"produce-snappy", roundTrip(kafka.Snappy)},
	{"produce-lz4", roundTrip(kafka.Lz4)},
	{"produce-zstd", roundTrip(kafka.Zstd)},
	{"headers", headers},
	{"tombstones", tombstones},
	{"assign", assign},
	{"seek", seek},
	{"offsets-for-times", offsetsForTimes},
	{"skipped-offsets", skippedOffsets},
	{"group-rebalance", rebalance},
	{"manual-commit", restart(0)},
	{"auto-commit", restart(10 * time.Millisecond)},
}

func init() {
	for reason, names := range map[string]string{
		"no idempotent producer": "idempotent-producer",
		"no transactional producer": `transaction-abort transaction-restart transaction-offsets transaction-fencing
			transaction-timeout transaction-admin transaction-epochs transaction-recovery`,
		"only eager, dynamic members": "cooperative-rebalance static-membership",
		"only the classic protocol":   "consumer-rebalance consumer-migration consumer-static consumer-commit consumer-pattern",
		"no share consumer":           "share-members share-outcomes share-delivery-limit share-renew share-read-committed",
		"no such request":             "delete-records describe-log-dirs",
		"no such mechanism":           "security-oauthbearer",
	} {
		for _, name := range strings.Fields(names) {
			absent[name] = reason
		}
	}
}

// writer returns a producer that sends each record to the partition that the record names.
func writer(topic string) *kafka.Writer {
	return &kafka.Writer{
		Addr:         kafka.TCP(bootstrap),
		Topic:        topic,
		Transport:    &kafka.Transport{},
		Balancer:     kafka.BalancerFunc(func(record kafka.Message, _ ...int) int { return record.Partition }),
		RequiredAcks: kafka.RequireAll,
		BatchTimeout: time.Millisecond,
	}
}

func store(ctx context.Context, sender *kafka.Writer, messages ...kafka.Message) {
	defer sender.Close()
	check(sender.WriteMessages(ctx, messages...))
}

// numbered returns records with the values 0, 1, ...
func numbered(count int) (messages []kafka.Message) {
	for number := range count {
		messages = append(messages, kafka.Message{Value: []byte(strconv.Itoa(number))})
	}
	return messages
}

func filledTopic(ctx context.Context, count int) string {
	topic := newTopic(ctx, 1)
	store(ctx, writer(topic), numbered(count)...)
	return topic
}

func readerConfig(topic, group string) kafka.ReaderConfig {
	return kafka.ReaderConfig{
		Brokers:           []string{bootstrap},
		Topic:             topic,
		GroupID:           group,
		MaxWait:           500 * time.Millisecond,
		HeartbeatInterval: 200 * time.Millisecond,
		JoinGroupBackoff:  200 * time.Millisecond,
	}
}

func receive(ctx context.Context, reader *kafka.Reader, count int) (found []kafka.Message) {
	for range count {
		found = append(found, must(reader.ReadMessage(ctx)))
	}
	return found
}

func read(ctx context.Context, config kafka.ReaderConfig, count int) []kafka.Message {
	reader := kafka.NewReader(config)
	defer reader.Close()
	return receive(ctx, reader, count)
}

func values(found []kafka.Message) (numbers []int) {
	for _, each := range found {
		numbers = append(numbers, must(strconv.Atoi(string(each.Value))))
	}
	return numbers
}

func roundTrip(codec kafka.Compression) func(context.Context) {
	return func(ctx context.Context) {
		sender := writer(newTopic(ctx, 1))
		sender.Compression = codec
		store(ctx, sender, numbered(records)...)
		found := read(ctx, readerConfig(sender.Topic, ""), records)
		same(values(found), numbers(0, records), "records")
		same(found[records-1].Offset, int64(records-1), "last offset")
	}
}

func headers(ctx context.Context) {
	topic := newTopic(ctx, 1)
	sent := []kafka.Header{{Key: "a", Value: []byte("1")}, {Key: "a", Value: []byte("2")}, {Key: "b"}}
	store(ctx, writer(topic), kafka.Message{Headers: sent})
	same(read(ctx, readerConfig(topic, ""), 1)[0].Headers, sent, "headers")
}

func tombstones(ctx context.Context) {
	topic := newTopic(ctx, 1)
	store(ctx, writer(topic), kafka.Message{Key: []byte("k")}, kafka.Message{Value: []byte("v")})
	found := read(ctx, readerConfig(topic, ""), 2)
	same([][]byte{found[0].Key, found[0].Value, found[1].Key}, [][]byte{[]byte("k"), nil, nil}, "keys and value")
}

func assign(ctx context.Context) {
	topic, sent := newTopic(ctx, 2), numbered(2)
	sent[1].Partition = 1
	store(ctx, writer(topic), sent...)
	for partition := range 2 {
		config := readerConfig(topic, "")
		config.Partition = partition
		same(values(read(ctx, config, 1)), []int{partition}, "records")
	}
}

func seek(ctx context.Context) {
	topic := filledTopic(ctx, 10)
	reader := kafka.NewReader(readerConfig(topic, ""))
	defer reader.Close()
	check(reader.SetOffset(7))
	same(values(receive(ctx, reader, 1)), []int{7}, "record after a seek")
	check(reader.SetOffset(kafka.FirstOffset))
	same(values(receive(ctx, reader, 1)), []int{0}, "first record")

	connection := must(kafka.DialLeader(ctx, "tcp", bootstrap, topic, 0))
	defer connection.Close()
	same(must(connection.Seek(0, kafka.SeekEnd)), int64(10), "end offset")
}

func offsetsForTimes(ctx context.Context) {
	topic, sent, start := newTopic(ctx, 1), numbered(10), time.Now().Add(-time.Hour)
	for number := range sent {
		sent[number].Time = start.Add(time.Duration(number) * time.Second)
	}
	store(ctx, writer(topic), sent...)
	reader := kafka.NewReader(readerConfig(topic, ""))
	defer reader.Close()
	check(reader.SetOffsetAt(ctx, start.Add(3500*time.Millisecond)))
	same(values(receive(ctx, reader, 1)), []int{4}, "record at the time")
}

func skippedOffsets(ctx context.Context) {
	same(values(read(ctx, readerConfig("skipped-offsets", ""), 3)), numbers(0, 3), "records")
}

func rebalance(ctx context.Context) {
	topic, group := newTopic(ctx, 4), unique("group")
	await := func(membersCount int) {
		until(func() bool {
			members := describeGroup(ctx, group).Members
			for _, member := range members {
				assigned := member.MemberAssignments.Topics
				if len(assigned) != 1 || len(assigned[0].Partitions) != 4/membersCount {
					return false
				}
			}
			return len(members) == membersCount
		}, "an even assignment")
	}
	one := kafka.NewReader(readerConfig(topic, group))
	defer one.Close()
	await(1)
	two := kafka.NewReader(readerConfig(topic, group))
	await(2)
	check(two.Close())
	await(1)
}

// restart commits each record at once, or with an interval in the background.
func restart(interval time.Duration) func(context.Context) {
	return func(ctx context.Context) {
		config := readerConfig(filledTopic(ctx, 10), unique("group"))
		config.CommitInterval = interval
		same(values(read(ctx, config, 5)), numbers(0, 5), "first records")
		restartBroker()
		same(values(read(ctx, config, 5)), numbers(5, 10), "records after the restart")
	}
}

func secured(ctx context.Context, name string) {
	login, tlsConfig := loginOf(name)
	address := login.Settings["bootstrap.servers"]
	user, password := login.Settings["sasl.username"], login.Settings["sasl.password"]
	var mechanism sasl.Mechanism
	switch login.Settings["sasl.mechanism"] {
	case "PLAIN":
		mechanism = plain.Mechanism{Username: user, Password: password}
	case "SCRAM-SHA-256":
		mechanism = must(scram.Mechanism(scram.SHA256, user, password))
	case "SCRAM-SHA-512":
		mechanism = must(scram.Mechanism(scram.SHA512, user, password))
	}

	// A Writer calls a forbidden topic unknown, because it looks only at the list of all topics.
	dialer := &kafka.Dialer{TLS: tlsConfig, SASLMechanism: mechanism}
	connection := must(dialer.DialContext(ctx, "tcp", address))
	defer connection.Close()
	must(connection.ReadPartitions(login.Topic))

	sender := writer(login.Topic)
	sender.Addr, sender.Transport = kafka.TCP(address), &kafka.Transport{TLS: tlsConfig, SASL: mechanism}
	store(ctx, sender, numbered(3)...)
	config := readerConfig(login.Topic, login.Topic)
	config.Brokers, config.Dialer = []string{address}, dialer
	same(values(read(ctx, config, 3)), numbers(0, 3), "records")
}
