// The scenarios with franz-go.
package main

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
)

const library = "github.com/twmb/franz-go"

var admin *kadm.Client

func connectAdmin() {
	admin = kadm.NewClient(client())
}

var scenarios = []scenario{
	{"produce-none", func(ctx context.Context) { roundTrip(ctx, kgo.NoCompression()) }},
	{"produce-gzip", func(ctx context.Context) { roundTrip(ctx, kgo.GzipCompression()) }},
	{"produce-snappy", func(ctx context.Context) { roundTrip(ctx, kgo.SnappyCompression()) }},
	{"produce-lz4", func(ctx context.Context) { roundTrip(ctx, kgo.Lz4Compression()) }},
	{"produce-zstd", func(ctx context.Context) { roundTrip(ctx, kgo.ZstdCompression()) }},
	{"idempotent-producer", func(ctx context.Context) { roundTrip(ctx, kgo.NoCompression()) }},
	{"headers", headers},
	{"tombstones", tombstones},
	{"skipped-offsets", skippedOffsets},
	{"assign", assign},
	{"seek", seek},
	{"offsets-for-times", offsetsForTimes},
	{"group-rebalance", func(ctx context.Context) {
		same(len(rebalance(ctx, kgo.RangeBalancer())), 4, "number of revoked partitions")
	}},
	{"cooperative-rebalance", func(ctx context.Context) {
		same(len(rebalance(ctx, kgo.CooperativeStickyBalancer())), 2, "number of revoked partitions")
	}},
	{"static-membership", func(ctx context.Context) { restartStatic(ctx) }},
	{"manual-commit", func(ctx context.Context) { restart(ctx, true) }},
	{"auto-commit", func(ctx context.Context) { restart(ctx, false) }},
	{"transaction-abort", transactionAbort},
	{"transaction-restart", transactionRestart},
	{"transaction-offsets", transactionOffsets},
	{"transaction-fencing", transactionFencing},
	{"transaction-timeout", transactionTimeout},
	{"transaction-admin", transactionAdmin},
	{"transaction-epochs", transactionEpochs},
	{"transaction-recovery", transactionRecovery},
	{"create-topic", createTopic},
	{"describe-topic", describeTopic},
	{"create-partitions", createPartitions},
	{"delete-topic", deleteTopic},
	{"describe-configs", describeConfigs},
	{"alter-configs", alterConfigs},
	{"delete-records", deleteRecords},
	{"list-groups", listGroups},
	{"describe-group", describeGroup},
	{"list-group-offsets", listGroupOffsets},
	{"alter-group-offsets", alterGroupOffsets},
	{"delete-group-offsets", deleteGroupOffsets},
	{"delete-group", deleteGroup},
	{"describe-cluster", describeCluster},
	{"elect-leaders", electLeaders},
	{"describe-log-dirs", describeLogDirs},
	{"unknown-topic", func(ctx context.Context) {
		_, err := admin.DeleteTopic(ctx, unique("unknown"))
		fails(err, kerr.UnknownTopicOrPartition)
	}},
	{"topic-exists", func(ctx context.Context) {
		topic := newTopic(ctx, 1, nil)
		_, err := admin.CreateTopic(ctx, 1, 1, nil, topic)
		fails(err, kerr.TopicAlreadyExists)
	}},
	{"invalid-config", func(ctx context.Context) {
		configs := map[string]*string{"retention.ms": kadm.StringPtr("soon")}
		_, err := admin.CreateTopic(ctx, 1, 1, configs, unique("topic"))
		fails(err, kerr.InvalidConfig)
	}},
	{"message-too-large", messageTooLarge},
	{"unknown-member", unknownMember},
}

// ---- helpers -----------------------------------------------------------------------------------

func client(options ...kgo.Opt) *kgo.Client {
	all := []kgo.Opt{
		kgo.SeedBrokers(bootstrap),
		kgo.RecordPartitioner(kgo.ManualPartitioner()),
		kgo.ConsumeResetOffset(kgo.NewOffset().AtStart()),
		kgo.FetchMaxWait(100 * time.Millisecond),
	}
	return must(kgo.NewClient(append(all, options...)...))
}

// member returns a client that belongs to a group.
func member(group, topic string, options ...kgo.Opt) *kgo.Client {
	all := []kgo.Opt{
		kgo.ConsumerGroup(group),
		kgo.ConsumeTopics(topic),
		kgo.HeartbeatInterval(200 * time.Millisecond),
	}
	return client(append(all, options...)...)
}

func newTopic(ctx context.Context, partitions int32, configs map[string]*string) string {
	topic := unique("topic")
	must(admin.CreateTopic(ctx, partitions, 1, configs, topic))
	return topic
}

// send produces records with the values 0, 1, ...
func send(ctx context.Context, sender *kgo.Client, topic string, count int) {
	var sent []*kgo.Record
	for number := range count {
		sent = append(sent, &kgo.Record{Topic: topic, Value: []byte(strconv.Itoa(number))})
	}
	check(sender.ProduceSync(ctx, sent...).FirstErr())
}

// receive returns the next records.
func receive(ctx context.Context, reader *kgo.Client, count int) []*kgo.Record {
	var found []*kgo.Record
	for len(found) < count {
		fetches := reader.PollRecords(ctx, count-len(found))
		check(fetches.Err())
		found = append(found, fetches.Records()...)
	}
	return found
}

func values(found []*kgo.Record) []int {
	var numbers []int
	for _, each := range found {
		numbers = append(numbers, must(strconv.Atoi(string(each.Value))))
	}
	return numbers
}

func reading(topic string, partitions ...int32) *kgo.Client {
	offsets := map[int32]kgo.Offset{}
	for _, each := range partitions {
		offsets[each] = kgo.NewOffset().AtStart()
	}
	return client(kgo.ConsumePartitions(map[string]map[int32]kgo.Offset{topic: offsets}))
}

// ---- produce -----------------------------------------------------------------------------------

// roundTrip uses an idempotent producer, which is the default.
func roundTrip(ctx context.Context, codec kgo.CompressionCodec) {
	topic := newTopic(ctx, 1, nil)
	sender := client(kgo.ProducerBatchCompression(codec))
	defer sender.Close()
	send(ctx, sender, topic, records)
	reader := reading(topic, 0)
	defer reader.Close()
	found := receive(ctx, reader, records)
	same(values(found), numbers(0, records), "records")
	same(found[records-1].Offset, int64(records-1), "last offset")
}

func headers(ctx context.Context) {
	topic := newTopic(ctx, 1, nil)
	sent := []kgo.RecordHeader{
		{Key: "a", Value: []byte("1")}, {Key: "a", Value: []byte{}}, {Key: "b"}, {Key: "ü", Value: []byte{255}},
	}
	sender := client()
	defer sender.Close()
	record := &kgo.Record{Topic: topic, Value: []byte("x"), Headers: sent}
	check(sender.ProduceSync(ctx, record).FirstErr())
	reader := reading(topic, 0)
	defer reader.Close()
	same(receive(ctx, reader, 1)[0].Headers, sent, "headers")
}

func skippedOffsets(ctx context.Context) {
	reader := reading("skipped-offsets", 0)
	defer reader.Close()
	same(values(receive(ctx, reader, 3)), numbers(0, 3), "records")
}

func tombstones(ctx context.Context) {
	topic := newTopic(ctx, 1, nil)
	sender := client()
	defer sender.Close()
	sent := [][2][]byte{{[]byte("k"), nil}, {nil, []byte("v")}, {{}, {}}}
	for _, each := range sent {
		check(sender.ProduceSync(ctx, &kgo.Record{Topic: topic, Key: each[0], Value: each[1]}).FirstErr())
	}
	reader := reading(topic, 0)
	defer reader.Close()
	var found [][2][]byte
	for _, each := range receive(ctx, reader, 3) {
		found = append(found, [2][]byte{each.Key, each.Value})
	}
	same(found, sent, "records")
}

// ---- consume -----------------------------------------------------------------------------------

func assign(ctx context.Context) {
	topic := newTopic(ctx, 2, nil)
	sender := client()
	defer sender.Close()
	for partition, value := range []string{"0", "1"} {
		record := &kgo.Record{Topic: topic, Partition: int32(partition), Value: []byte(value)}
		check(sender.ProduceSync(ctx, record).FirstErr())
	}
	reader := reading(topic, 0, 1)
	defer reader.Close()
	found := values(receive(ctx, reader, 2))
	slices.Sort(found)
	same(found, []int{0, 1}, "records")
}

func seek(ctx context.Context) {
	topic := newTopic(ctx, 1, nil)
	sender := client()
	defer sender.Close()
	send(ctx, sender, topic, records)
	reader := reading(topic, 0)
	defer reader.Close()
	receive(ctx, reader, 10)
	move := func(offset int64) {
		position := kgo.EpochOffset{Epoch: -1, Offset: offset}
		reader.SetOffsets(map[string]map[int32]kgo.EpochOffset{topic: {0: position}})
	}
	for _, offset := range []int{70, 0} {
		move(int64(offset))
		same(values(receive(ctx, reader, 1)), []int{offset}, "record")
	}
	end, _ := must(admin.ListEndOffsets(ctx, topic)).Lookup(topic, 0)
	move(end.Offset)
	send(ctx, sender, topic, 1)
	same(receive(ctx, reader, 1)[0].Offset, int64(records), "offset at the end")
}

func offsetsForTimes(ctx context.Context) {
	topic := newTopic(ctx, 1, nil)
	start := time.Now().Add(-time.Second).Truncate(time.Millisecond)
	sender := client()
	defer sender.Close()
	for number := range 10 {
		at := start.Add(time.Duration(number) * 10 * time.Millisecond)
		check(sender.ProduceSync(ctx, &kgo.Record{Topic: topic, Value: []byte("x"), Timestamp: at}).FirstErr())
	}
	for _, each := range [][2]int64{{0, 0}, {45, 5}, {90, 9}, {91, 10}} { // 10: the end
		listed := must(admin.ListOffsetsAfterMilli(ctx, start.UnixMilli()+each[0], topic))
		found, _ := listed.Lookup(topic, 0)
		check(found.Err)
		same(found.Offset, each[1], fmt.Sprint(each[0], " ms"))
	}
}

// joined is a member that notes which partitions it owns and which it had to give up.
type joined struct {
	*kgo.Client
	lock    sync.Mutex
	owned   map[int32]bool
	revoked []int32
	cancel  context.CancelFunc
}

func join(ctx context.Context, group, topic string, options ...kgo.Opt) *joined {
	one := &joined{owned: map[int32]bool{}}
	change := func(isOwned bool) func(context.Context, *kgo.Client, map[string][]int32) {
		return func(_ context.Context, _ *kgo.Client, partitions map[string][]int32) {
			one.lock.Lock()
			defer one.lock.Unlock()
			for _, each := range partitions[topic] {
				if isOwned {
					one.owned[each] = true
				} else {
					delete(one.owned, each)
					one.revoked = append(one.revoked, each)
				}
			}
		}
	}
	options = append(options, kgo.OnPartitionsAssigned(change(true)), kgo.OnPartitionsRevoked(change(false)))
	one.Client = member(group, topic, options...)
	ctx, one.cancel = context.WithCancel(ctx)
	go func() {
		for ctx.Err() == nil {
			one.PollFetches(ctx)
		}
	}()
	return one
}

func (one *joined) leave() {
	one.cancel()
	one.Close()
}

func (one *joined) partitions() []int32 {
	one.lock.Lock()
	defer one.lock.Unlock()
	var found []int32
	for partition := range one.owned {
		found = append(found, partition)
	}
	slices.Sort(found)
	return found
}

// takeRevoked returns what the member gave up since the last call.
func (one *joined) takeRevoked() []int32 {
	one.lock.Lock()
	defer one.lock.Unlock()
	found := one.revoked
	one.revoked = nil
	return found
}

func untilOwned(each, total int, members ...*joined) {
	until(func() bool {
		owned := map[int32]bool{}
		for _, one := range members {
			found := one.partitions()
			if len(found) != each {
				return false
			}
			for _, partition := range found {
				owned[partition] = true
			}
		}
		return len(owned) == total
	}, fmt.Sprintf("%d members own %d partitions each", len(members), each))
}

// rebalance lets a second member join and leave, and returns what the first one gave up for it.
func rebalance(ctx context.Context, balancer kgo.GroupBalancer) []int32 {
	topic, group := newTopic(ctx, 4, nil), unique("group")
	first := join(ctx, group, topic, kgo.Balancers(balancer))
	defer first.leave()
	untilOwned(4, 4, first)
	second := join(ctx, group, topic, kgo.Balancers(balancer))
	untilOwned(2, 4, first, second)
	revoked := first.takeRevoked()
	second.leave()
	untilOwned(4, 4, first)
	return revoked
}

func restartStatic(ctx context.Context, options ...kgo.Opt) {
	topic, group := newTopic(ctx, 4, nil), unique("group")
	one := join(ctx, group, topic, append(options, kgo.InstanceID("one"))...)
	defer one.leave()
	two := join(ctx, group, topic, append(options, kgo.InstanceID("two"))...)
	untilOwned(2, 4, one, two)
	owned := two.partitions()
	one.takeRevoked()
	two.leave()
	two = join(ctx, group, topic, append(options, kgo.InstanceID("two"))...)
	defer two.leave()
	untilOwned(2, 4, one, two)
	same(two.partitions(), owned, "partitions after the restart")
	same(len(one.takeRevoked()), 0, "number of partitions revoked from the other member")
}

func committed(ctx context.Context, group, topic string) int64 {
	found, isKnown := must(admin.FetchOffsets(ctx, group)).Lookup(topic, 0)
	if !isKnown {
		return -1
	}
	check(found.Err)
	return found.At
}

// restart commits ten of twenty records, restarts the broker, and reads on.
func restart(ctx context.Context, isManual bool, options ...kgo.Opt) {
	topic, group := newTopic(ctx, 1, nil), unique("group")
	sender := client()
	defer sender.Close()
	send(ctx, sender, topic, 20)
	commits := kgo.Opt(kgo.AutoCommitInterval(100 * time.Millisecond))
	if isManual {
		commits = kgo.DisableAutoCommit()
	}
	reader := member(group, topic, append(options, commits)...)
	receive(ctx, reader, 10)
	if isManual {
		check(reader.CommitUncommittedOffsets(ctx))
	}
	reader.PauseFetchTopics(topic)
	until(func() bool {
		short, cancel := context.WithTimeout(ctx, 10*time.Millisecond)
		defer cancel()
		reader.PollFetches(short) // tells that the records before it are done
		return committed(ctx, group, topic) == 10
	}, "the committed offset")
	reader.Close()
	restartBroker()
	send(ctx, sender, topic, 1)
	reader = member(group, topic, kgo.DisableAutoCommit())
	defer reader.Close()
	same(values(receive(ctx, reader, 11)), append(numbers(10, 20), 0), "records after the restart")
}

// ---- administer --------------------------------------------------------------------------------

func partitionsOf(ctx context.Context, topic string) kadm.PartitionDetails {
	details := must(admin.ListTopics(ctx, topic))
	check(details.Error())
	return details[topic].Partitions
}

func setting(configs kadm.ResourceConfigs, key string) string {
	check(configs[0].Err)
	for _, each := range configs[0].Configs {
		if each.Key == key {
			return each.MaybeValue()
		}
	}
	return ""
}

func createTopic(ctx context.Context) {
	topic := newTopic(ctx, 3, map[string]*string{"retention.ms": kadm.StringPtr("12345")})
	same(len(partitionsOf(ctx, topic)), 3, "partitions")
	configs := must(admin.DescribeTopicConfigs(ctx, topic))
	same(setting(configs, "retention.ms"), "12345", "retention.ms")
}

func describeTopic(ctx context.Context) {
	topic := newTopic(ctx, 2, nil)
	same(must(admin.ListTopics(ctx)).Has(topic), true, "whether it is listed")
	for _, each := range partitionsOf(ctx, topic) {
		same(len(each.ISR), 1, "size of the ISR")
	}
}

func createPartitions(ctx context.Context) {
	topic := newTopic(ctx, 1, nil)
	check(must(admin.UpdatePartitions(ctx, 3, topic)).Error())
	same(len(partitionsOf(ctx, topic)), 3, "partitions")
}

func deleteTopic(ctx context.Context) {
	topic := newTopic(ctx, 1, nil)
	must(admin.DeleteTopic(ctx, topic))
	until(func() bool { return !must(admin.ListTopics(ctx)).Has(topic) }, "the topic is gone")
}

func describeConfigs(ctx context.Context) {
	node := must(admin.BrokerMetadata(ctx)).Controller
	same(setting(must(admin.DescribeBrokerConfigs(ctx, node)), "num.partitions"), "1", "num.partitions")
	configs := must(admin.DescribeTopicConfigs(ctx, newTopic(ctx, 1, nil)))
	same(setting(configs, "cleanup.policy"), "delete", "cleanup.policy")
}

func alterConfigs(ctx context.Context) {
	topic := newTopic(ctx, 1, map[string]*string{"retention.ms": kadm.StringPtr("1000")})
	change := kadm.AlterConfig{Op: kadm.AppendConfig, Name: "cleanup.policy", Value: kadm.StringPtr("compact")}
	altered := must(admin.AlterTopicConfigs(ctx, []kadm.AlterConfig{change}, topic))
	check(altered[0].Err)
	configs := must(admin.DescribeTopicConfigs(ctx, topic))
	same(setting(configs, "cleanup.policy"), "delete,compact", "cleanup.policy")
	same(setting(configs, "retention.ms"), "1000", "retention.ms")
}

func offsetsOf(topic string, offset int64) kadm.Offsets {
	offsets := kadm.Offsets{}
	offsets.AddOffset(topic, 0, offset, -1)
	return offsets
}

func deleteRecords(ctx context.Context) {
	topic := newTopic(ctx, 1, nil)
	sender := client()
	defer sender.Close()
	send(ctx, sender, topic, records)
	found := must(admin.DeleteRecords(ctx, offsetsOf(topic, 60)))[topic][0]
	check(found.Err)
	same(found.LowWatermark, int64(60), "low watermark")
	reader := reading(topic, 0)
	defer reader.Close()
	same(values(receive(ctx, reader, 1)), []int{60}, "first record")
}

// committedGroup returns a group without members that has committed offset 10 of a topic.
func committedGroup(ctx context.Context, topic string) string {
	group := unique("group")
	sender := client()
	defer sender.Close()
	send(ctx, sender, topic, records)
	reader := member(group, topic, kgo.DisableAutoCommit())
	defer reader.Close()
	receive(ctx, reader, 10)
	check(reader.CommitUncommittedOffsets(ctx))
	return group
}

func listGroups(ctx context.Context) {
	group := committedGroup(ctx, newTopic(ctx, 1, nil))
	_, isListed := must(admin.ListGroups(ctx))[group]
	same(isListed, true, "whether it is listed")
}

func describeGroup(ctx context.Context) {
	topic, group := newTopic(ctx, 2, nil), unique("group")
	one := join(ctx, group, topic, kgo.ClientID("a-client"))
	untilOwned(2, 2, one)
	found := must(admin.DescribeGroups(ctx, group))[group]
	check(found.Err)
	same(found.State, "Stable", "state")
	same(found.Members[0].ClientID, "a-client", "client id")
	same(len(found.AssignedPartitions()[topic]), 2, "assigned partitions")
	one.leave()
	found = must(admin.DescribeGroups(ctx, group))[group]
	same(found.State, "Empty", "state")
	same(len(found.Members), 0, "members")
}

func listGroupOffsets(ctx context.Context) {
	topic := newTopic(ctx, 1, nil)
	same(committed(ctx, committedGroup(ctx, topic), topic), int64(10), "offset")
}

func alterGroupOffsets(ctx context.Context) {
	topic := newTopic(ctx, 1, nil)
	group := committedGroup(ctx, topic)
	check(admin.CommitAllOffsets(ctx, group, offsetsOf(topic, 42)))
	same(committed(ctx, group, topic), int64(42), "offset")
}

func deleteGroupOffsets(ctx context.Context) {
	topic := newTopic(ctx, 1, nil)
	group := committedGroup(ctx, topic)
	partitions := kadm.TopicsSet{}
	partitions.Add(topic, 0)
	check(must(admin.DeleteOffsets(ctx, group, partitions)).Error())
	same(committed(ctx, group, topic), int64(-1), "offset")
}

func deleteGroup(ctx context.Context) {
	group := committedGroup(ctx, newTopic(ctx, 1, nil))
	must(admin.DeleteGroup(ctx, group))
	_, isListed := must(admin.ListGroups(ctx))[group]
	same(isListed, false, "whether it is listed")
	_, err := admin.DeleteGroup(ctx, group)
	fails(err, kerr.GroupIDNotFound)
}

func describeCluster(ctx context.Context) {
	found := must(admin.BrokerMetadata(ctx))
	same(found.Brokers.NodeIDs(), []int32{found.Controller}, "brokers")
	same(found.Cluster != "", true, "whether there is a cluster id")
}

func electLeaders(ctx context.Context) {
	topic := newTopic(ctx, 1, nil)
	partitions := kadm.TopicsSet{}
	partitions.Add(topic, 0)
	results := must(admin.ElectLeaders(ctx, kadm.ElectPreferredReplica, partitions))
	fails(results[topic][0].Err, kerr.ElectionNotNeeded)
}

func describeLogDirs(ctx context.Context) {
	topic := newTopic(ctx, 1, nil)
	isDescribed := false
	must(admin.DescribeAllLogDirs(ctx, nil)).Each(func(each kadm.DescribedLogDir) {
		_, has := each.Topics.Lookup(topic, 0)
		isDescribed = isDescribed || has
	})
	same(isDescribed, true, "whether the partition is described")
}

// ---- errors ------------------------------------------------------------------------------------

func messageTooLarge(ctx context.Context) {
	topic := newTopic(ctx, 1, map[string]*string{"max.message.bytes": kadm.StringPtr("1000")})
	sender := client(kgo.ProducerBatchCompression(kgo.NoCompression()))
	defer sender.Close()
	record := &kgo.Record{Topic: topic, Value: make([]byte, 5000)}
	fails(sender.ProduceSync(ctx, record).FirstErr(), kerr.MessageTooLarge)
}

func unknownMember(ctx context.Context) {
	topic, group := newTopic(ctx, 1, nil), unique("group")
	one := join(ctx, group, topic)
	defer one.leave()
	untilOwned(1, 1, one)
	fails(admin.CommitAllOffsets(ctx, group, offsetsOf(topic, 1)), kerr.UnknownMemberID)
}
