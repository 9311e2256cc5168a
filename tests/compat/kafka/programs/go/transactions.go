// The scenarios about transactions.
package main

import (
	"context"
	"strconv"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
)

// begin begins a transaction, and stores a record in partitions 0 and 1.
func begin(ctx context.Context, sender *kgo.Client, topic string, value int) {
	check(sender.BeginTransaction())
	for partition := range int32(2) {
		record := &kgo.Record{Topic: topic, Partition: partition, Value: []byte(strconv.Itoa(value))}
		check(sender.ProduceSync(ctx, record).FirstErr())
	}
}

// expect checks the first values of partitions 0 and 1.
func expect(ctx context.Context, topic string, level kgo.IsolationLevel, expected ...int) {
	for partition := range int32(2) {
		start := map[string]map[int32]kgo.Offset{topic: {partition: kgo.NewOffset().AtStart()}}
		reader := client(kgo.ConsumePartitions(start), kgo.FetchIsolationLevel(level))
		defer reader.Close()
		same(values(receive(ctx, reader, len(expected))), expected, "records")
	}
}

func transactionAbort(ctx context.Context) {
	topic := newTopic(ctx, 2, nil)
	sender := client(kgo.TransactionalID(topic))
	defer sender.Close()
	for value, end := range []kgo.TransactionEndTry{kgo.TryCommit, kgo.TryAbort, kgo.TryCommit} {
		begin(ctx, sender, topic, value)
		check(sender.EndTransaction(ctx, end))
	}
	expect(ctx, topic, kgo.ReadCommitted(), 0, 2)
	expect(ctx, topic, kgo.ReadUncommitted(), 0, 1, 2)
}

func transactionRestart(ctx context.Context) {
	topic := newTopic(ctx, 2, nil)
	sender := client(kgo.TransactionalID(topic))
	defer sender.Close()
	begin(ctx, sender, topic, 0)
	check(sender.EndTransaction(ctx, kgo.TryAbort))
	begin(ctx, sender, topic, 1)
	restartBroker()
	check(sender.EndTransaction(ctx, kgo.TryCommit))
	expect(ctx, topic, kgo.ReadCommitted(), 1)
}

func transactionOffsets(ctx context.Context) {
	topic, output, group := newTopic(ctx, 1, nil), newTopic(ctx, 1, nil), unique("group")
	sender := client()
	defer sender.Close()
	send(ctx, sender, topic, records)
	session := must(kgo.NewGroupTransactSession(
		kgo.SeedBrokers(bootstrap),
		kgo.TransactionalID(topic),
		kgo.ConsumerGroup(group),
		kgo.ConsumeTopics(topic),
	))
	defer session.Close()
	for _, end := range []kgo.TransactionEndTry{kgo.TryCommit, kgo.TryAbort} {
		check(session.Begin())
		receive(ctx, session.Client(), 10)
		send(ctx, session.Client(), output, 10)
		same(must(session.End(ctx, end)), bool(end), "whether the transaction is committed")
	}
	same(committed(ctx, group, topic), int64(10), "committed offset")
}

func transactionFencing(ctx context.Context) {
	topic := newTopic(ctx, 2, nil)
	old, current := client(kgo.TransactionalID(topic)), client(kgo.TransactionalID(topic))
	defer old.Close()
	defer current.Close()
	begin(ctx, old, topic, 0)
	begin(ctx, current, topic, 1)
	fails(old.EndTransaction(ctx, kgo.TryCommit), kerr.ProducerFenced)
	check(current.EndTransaction(ctx, kgo.TryCommit))
	expect(ctx, topic, kgo.ReadCommitted(), 1)
}

func transactionTimeout(ctx context.Context) {
	topic := newTopic(ctx, 2, nil)
	slow := client(kgo.TransactionalID(unique("slow")), kgo.TransactionTimeout(2*time.Second))
	defer slow.Close()
	other := client(kgo.TransactionalID(topic))
	defer other.Close()
	begin(ctx, slow, topic, 0)
	begin(ctx, other, topic, 1)
	check(other.EndTransaction(ctx, kgo.TryCommit))
	expect(ctx, topic, kgo.ReadCommitted(), 1)
}

func transactionAdmin(ctx context.Context) {
	topic := newTopic(ctx, 2, nil)
	sender := client(kgo.TransactionalID(topic))
	defer sender.Close()
	begin(ctx, sender, topic, 0)
	found := must(admin.DescribeTransactions(ctx, topic))[topic]
	same(found.State, "Ongoing", "state")
	same(len(found.Topics[topic]), 2, "number of partitions")
	listed := must(admin.ListTransactions(ctx, []int64{found.ProducerID}, nil))
	same(listed.TransactionalIDs(), []string{topic}, "listed ids")
	producers := must(admin.DescribeProducers(ctx, found.Topics)).SortedProducers()
	same(producers[0].ProducerID, found.ProducerID, "producer id")
	same(producers[0].CurrentTxnStartOffset, int64(0), "start of the transaction")
	check(sender.EndTransaction(ctx, kgo.TryCommit))
}

func transactionEpochs(ctx context.Context) {
	topic := newTopic(ctx, 2, nil)
	sender := client(kgo.TransactionalID(topic))
	defer sender.Close()
	for value, end := range []kgo.TransactionEndTry{kgo.TryCommit, kgo.TryAbort, kgo.TryCommit} {
		begin(ctx, sender, topic, value)
		found := must(admin.DescribeTransactions(ctx, topic))[topic]
		same(int(found.ProducerEpoch), value, "epoch")
		check(sender.EndTransaction(ctx, end))
	}
	expect(ctx, topic, kgo.ReadCommitted(), 0, 2)
}

func transactionRecovery(ctx context.Context) {
	topic := newTopic(ctx, 2, nil)
	slow := client(kgo.TransactionalID(topic), kgo.TransactionTimeout(3*time.Second))
	defer slow.Close()
	begin(ctx, slow, topic, 0)
	for must(admin.DescribeTransactions(ctx, topic))[topic].State != "CompleteAbort" {
		time.Sleep(100 * time.Millisecond)
	}
	check(slow.EndTransaction(ctx, kgo.TryAbort))
	begin(ctx, slow, topic, 1)
	check(slow.EndTransaction(ctx, kgo.TryCommit))
	same(int(must(admin.DescribeTransactions(ctx, topic))[topic].ProducerEpoch), 2, "epoch")
	expect(ctx, topic, kgo.ReadCommitted(), 1)
}
