import java.time.Duration;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.function.Function;
import java.util.function.Supplier;
import org.apache.kafka.clients.admin.AlterConfigOp;
import org.apache.kafka.clients.admin.ConfigEntry;
import org.apache.kafka.clients.consumer.AcknowledgeType;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.apache.kafka.clients.consumer.KafkaShareConsumer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.config.ConfigResource;
import org.apache.kafka.common.serialization.StringDeserializer;

/** The scenarios about share groups. Only Kafka 4 compiles them. Each group has its topic's name. */
public final class Shares implements Supplier<Map<String, Scenarios.Scenario>> {
  @Override
  public Map<String, Scenarios.Scenario> get() {
    return Map.of(
        "share-members", Shares::members,
        "share-outcomes", Shares::outcomes,
        "share-delivery-limit", Shares::deliveryLimit,
        "share-renew", Shares::renew,
        "share-read-committed", Shares::readCommitted);
  }

  private static String queue(int count, String name, String value) throws Exception {
    String topic = Scenarios.newTopic(1);
    var changes = new ArrayList<AlterConfigOp>();
    Map.of("share.auto.offset.reset", "earliest", name, value)
        .forEach((k, v) -> changes.add(new AlterConfigOp(new ConfigEntry(k, v), AlterConfigOp.OpType.SET)));
    var group = new ConfigResource(ConfigResource.Type.GROUP, topic);
    Scenarios.admin.incrementalAlterConfigs(Map.of(group, changes)).all().get();
    try (var sender = Scenarios.producer(Map.of())) {
      Scenarios.send(sender, topic, count);
    }
    return topic;
  }

  private static String queue(int count) throws Exception {
    return queue(count, "share.delivery.count.limit", "2");
  }

  private static KafkaShareConsumer<String, String> member(String topic, int maxRecords) {
    Map<String, Object> all = new HashMap<>();
    all.put("bootstrap.servers", Scenarios.bootstrapServers);
    all.put("group.id", topic);
    all.put("share.acknowledgement.mode", "explicit");
    all.put("share.acquire.mode", "record_limit");
    all.put("max.poll.records", maxRecords);
    var member = new KafkaShareConsumer<>(all, new StringDeserializer(), new StringDeserializer());
    member.subscribe(List.of(topic));
    return member;
  }

  /** Acknowledge some records, and return their values with their delivery counts. */
  private static String take(
      KafkaShareConsumer<String, String> member, int count, Function<String, AcknowledgeType> type) {
    List<String> found = new ArrayList<>();
    while (found.size() < count) {
      for (ConsumerRecord<String, String> each : member.poll(Duration.ofMillis(100))) {
        found.add(each.value() + ":" + each.deliveryCount().orElseThrow());
        member.acknowledge(each, type.apply(each.value()));
      }
      member.commitSync().values().forEach(x -> Scenarios.same(x.orElse(null), null, "error"));
    }
    return String.join(" ", found);
  }

  private static String accept(KafkaShareConsumer<String, String> member, int count) {
    return take(member, count, value -> AcknowledgeType.ACCEPT);
  }

  private static void members() throws Exception {
    String topic = queue(4);
    try (var one = member(topic, 2);
        var two = member(topic, 2)) {
      Scenarios.same(accept(one, 2), "0:1 1:1", "records of the first");
      Scenarios.same(accept(two, 2), "2:1 3:1", "records of the second");
    }
  }

  private static void outcomes() throws Exception {
    String topic = queue(3);
    var types = List.of(AcknowledgeType.RELEASE, AcknowledgeType.ACCEPT, AcknowledgeType.REJECT);
    try (var member = member(topic, 3)) {
      Scenarios.same(take(member, 3, x -> types.get(Integer.parseInt(x))), "0:1 1:1 2:1", "records");
    }
    Scenarios.restartBroker();
    try (var member = member(topic, 3)) {
      Scenarios.same(accept(member, 1), "0:2", "records after the restart");
    }
  }

  private static void deliveryLimit() throws Exception {
    try (var member = member(queue(2), 1)) {
      Scenarios.same(take(member, 3, x -> AcknowledgeType.RELEASE), "0:1 0:2 1:1", "records");
    }
  }

  private static void renew() throws Exception {
    try (var member = member(queue(1), 1)) {
      Scenarios.same(take(member, 1, x -> AcknowledgeType.RENEW), "0:1", "record");
      Scenarios.same(accept(member, 1), "0:1", "renewed record");
    }
  }

  private static void readCommitted() throws Exception {
    String topic = queue(0, "share.isolation.level", "read_committed");
    try (var sender = Scenarios.producer(Map.of("transactional.id", topic));
        var member = member(topic, 10)) {
      sender.initTransactions();
      for (String value : List.of("0", "1", "2")) {
        sender.beginTransaction();
        sender.send(new ProducerRecord<>(topic, value)).get();
        if (value.equals("1")) {
          sender.abortTransaction();
        } else {
          sender.commitTransaction();
        }
      }
      Scenarios.same(accept(member, 2), "0:1 2:1", "records");
    }
  }
}
