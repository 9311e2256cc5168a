import java.time.Duration;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.function.Supplier;
import org.apache.kafka.clients.consumer.CooperativeStickyAssignor;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.consumer.SubscriptionPattern;
import org.apache.kafka.common.GroupType;

/** The scenarios about the consumer protocol (KIP-848). They need version 4 of the client. */
public final class ConsumerProtocol implements Supplier<Map<String, Scenarios.Scenario>> {
  private static final Map<String, Object> NEW = Map.of("group.protocol", "consumer");

  @Override
  public Map<String, Scenarios.Scenario> get() {
    return Map.of(
        "consumer-rebalance", () -> join(NEW, GroupType.CONSUMER),
        "consumer-migration", ConsumerProtocol::migrate,
        "consumer-static", () -> Scenarios.staticMembership(NEW),
        "consumer-commit", () -> Scenarios.restart(NEW),
        "consumer-pattern", ConsumerProtocol::pattern);
  }

  private static void migrate() throws Exception {
    String assignor = CooperativeStickyAssignor.class.getName();
    join(Map.of("partition.assignment.strategy", assignor), GroupType.CLASSIC);
  }

  private static void join(Map<String, Object> settings, GroupType after) throws Exception {
    String topic = Scenarios.newTopic(4);
    try (var first = new Scenarios.Member(topic, topic, settings)) {
      Scenarios.untilOwned(4, 4, first);
      try (var second = new Scenarios.Member(topic, topic, NEW)) {
        Scenarios.untilOwned(2, 4, first, second);
        Scenarios.same(first.revoked.size(), 2, "number of revoked partitions");
        Scenarios.same(typeOf(topic), GroupType.CONSUMER, "type of the group");
      }
      Scenarios.untilOwned(4, 4, first);
      Scenarios.same(typeOf(topic), after, "type of the group");
    }
  }

  private static GroupType typeOf(String group) throws Exception {
    return Scenarios.admin.describeConsumerGroups(List.of(group)).all().get().get(group).type();
  }

  private static void pattern() throws Exception {
    String topic = Scenarios.newTopic(1);
    Map<String, Object> settings = new HashMap<>(NEW);
    settings.put("group.id", topic);
    try (KafkaConsumer<String, String> reader = Scenarios.consumer(settings)) {
      reader.subscribe(new SubscriptionPattern(topic + "(-later)?"));
      untilAssigned(reader, 1);
      Scenarios.create(topic + "-later", 2, Map.of());
      untilAssigned(reader, 3);
    }
  }

  private static void untilAssigned(KafkaConsumer<String, String> reader, int count) {
    while (reader.assignment().size() != count) {
      reader.poll(Duration.ofMillis(50));
    }
  }
}
