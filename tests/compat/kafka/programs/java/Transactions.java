import java.util.List;
import java.util.Map;
import java.util.OptionalLong;
import java.util.Set;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.ListTransactionsOptions;
import org.apache.kafka.clients.admin.TransactionDescription;
import org.apache.kafka.clients.admin.TransactionState;
import org.apache.kafka.clients.consumer.OffsetAndMetadata;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.errors.ProducerFencedException;

/** The scenarios about transactions. */
final class Transactions {
  static final Map<String, Scenarios.Scenario> SCENARIOS =
      Map.of(
          "transaction-abort", Transactions::abort,
          "transaction-restart", Transactions::restart,
          "transaction-offsets", Transactions::offsets,
          "transaction-fencing", Transactions::fencing,
          "transaction-timeout", Transactions::timeout,
          "transaction-admin", Transactions::administer,
          "transaction-epochs", Transactions::epochs,
          "transaction-recovery", Transactions::recover);

  private static KafkaProducer<String, String> transactional(String id, int timeoutMs) {
    var sender =
        Scenarios.producer(Map.of("transactional.id", id, "transaction.timeout.ms", timeoutMs));
    sender.initTransactions();
    return sender;
  }

  private static KafkaProducer<String, String> transactional(String id) {
    return transactional(id, 60_000);
  }

  /** Begin a transaction, and store a record in partitions 0 and 1. */
  private static void begin(KafkaProducer<String, String> sender, String topic, int value)
      throws Exception {
    sender.beginTransaction();
    for (int partition : List.of(0, 1)) {
      sender.send(new ProducerRecord<>(topic, partition, null, "" + value)).get();
    }
  }

  /** Check the first values of partitions 0 and 1. */
  private static void expect(String topic, String level, Integer... expected) throws Exception {
    for (int partition : List.of(0, 1)) {
      try (var reader = Scenarios.consumer(Map.of("isolation.level", level))) {
        reader.assign(List.of(new TopicPartition(topic, partition)));
        var found = Scenarios.values(Scenarios.receive(reader, expected.length));
        Scenarios.same(found, List.of(expected), "records with " + level);
      }
    }
  }

  private static void expectFenced(KafkaProducer<String, String> sender) {
    try {
      sender.commitTransaction();
    } catch (ProducerFencedException expected) {
      return;
    }
    throw new AssertionError("a fenced producer has committed");
  }

  private static void abort() throws Exception {
    String topic = Scenarios.newTopic(2);
    try (var sender = transactional(topic)) {
      begin(sender, topic, 0);
      sender.commitTransaction();
      begin(sender, topic, 1);
      sender.abortTransaction();
      begin(sender, topic, 2);
      sender.commitTransaction();
    }
    expect(topic, "read_committed", 0, 2);
    expect(topic, "read_uncommitted", 0, 1, 2);
  }

  private static void restart() throws Exception {
    String topic = Scenarios.newTopic(2);
    TopicPartition partition = new TopicPartition(topic, 0);
    try (var sender = transactional(topic);
        var reader = Scenarios.consumer(Map.of("isolation.level", "read_committed"))) {
      begin(sender, topic, 0);
      sender.abortTransaction();
      begin(sender, topic, 1);
      Scenarios.restartBroker();
      Scenarios.same(reader.endOffsets(Set.of(partition)).get(partition), 2L, "stable offset");
      sender.commitTransaction();
    }
    expect(topic, "read_committed", 1);
  }

  private static void offsets() throws Exception {
    String topic = Scenarios.newTopic(1);
    TopicPartition partition = new TopicPartition(topic, 0);
    Scenarios.send(topic);
    try (var sender = transactional(topic);
        var reader = Scenarios.consumer(Map.of("group.id", Scenarios.unique("group")))) {
      reader.subscribe(List.of(topic));
      Scenarios.receive(reader, 20);
      for (int offset : List.of(10, 20)) {
        sender.beginTransaction();
        sender.sendOffsetsToTransaction(
            Map.of(partition, new OffsetAndMetadata(offset)), reader.groupMetadata());
        if (offset == 10) {
          sender.commitTransaction();
        } else {
          sender.abortTransaction();
        }
        long committed = reader.committed(Set.of(partition)).get(partition).offset();
        Scenarios.same(committed, 10L, "committed offset");
      }
    }
  }

  private static void fencing() throws Exception {
    String topic = Scenarios.newTopic(2);
    try (var old = transactional(topic)) {
      begin(old, topic, 0);
      try (var current = transactional(topic)) {
        begin(current, topic, 1);
        expectFenced(old);
        current.commitTransaction();
      }
    }
    expect(topic, "read_committed", 1);
  }

  private static void timeout() throws Exception {
    String topic = Scenarios.newTopic(2);
    try (var slow = transactional(Scenarios.unique("slow"), 2000);
        var other = transactional(topic)) {
      begin(slow, topic, 0);
      begin(other, topic, 1);
      other.commitTransaction();
      expect(topic, "read_committed", 1);
    }
  }

  private static void administer() throws Exception {
    Admin admin = Scenarios.admin;
    String topic = Scenarios.newTopic(2);
    TopicPartition first = new TopicPartition(topic, 0);
    try (var sender = transactional(topic)) {
      begin(sender, topic, 0);
      var found = admin.describeTransactions(List.of(topic)).description(topic).get();
      Scenarios.same(found.state(), TransactionState.ONGOING, "state");
      Scenarios.same(
          found.topicPartitions(), Set.of(first, new TopicPartition(topic, 1)), "partitions");
      var filter = new ListTransactionsOptions().filterProducerIds(List.of(found.producerId()));
      var listed = admin.listTransactions(filter).all().get().stream();
      Scenarios.same(listed.map(each -> each.transactionalId()).toList(), List.of(topic), "ids");
      var producers = admin.describeProducers(List.of(first)).partitionResult(first).get();
      var state = producers.activeProducers().get(0);
      Scenarios.same(state.producerId(), found.producerId(), "producer id");
      Scenarios.same(state.currentTransactionStartOffset(), OptionalLong.of(0), "start offset");
      admin.fenceProducers(List.of(topic)).all().get();
      expectFenced(sender);
    }
  }

  private static TransactionDescription describe(String id) throws Exception {
    return Scenarios.admin.describeTransactions(List.of(id)).description(id).get();
  }

  private static void requireVersion2() {
    if (System.getProperty("client.version").startsWith("3.")) {
      throw new Scenarios.Absent("only version 1 of transactions");
    }
  }

  private static void epochs() throws Exception {
    requireVersion2();
    String topic = Scenarios.newTopic(2);
    try (var sender = transactional(topic)) {
      for (int value : List.of(0, 1, 2)) {
        begin(sender, topic, value);
        Scenarios.same(describe(topic).producerEpoch(), value, "epoch");
        if (value == 1) {
          sender.abortTransaction();
        } else {
          sender.commitTransaction();
        }
      }
    }
    expect(topic, "read_committed", 0, 2);
  }

  private static void recover() throws Exception {
    requireVersion2();
    String topic = Scenarios.newTopic(2);
    try (var slow = transactional(topic, 3000)) {
      begin(slow, topic, 0);
      while (describe(topic).state() != TransactionState.COMPLETE_ABORT) {
        Thread.sleep(100);
      }
      slow.abortTransaction();
      begin(slow, topic, 1);
      slow.commitTransaction();
      Scenarios.same(describe(topic).producerEpoch(), 2, "epoch");
    }
    expect(topic, "read_committed", 1);
  }

  private Transactions() {}
}
