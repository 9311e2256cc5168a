import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.nio.charset.StandardCharsets;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.Collection;
import java.util.HashMap;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.Properties;
import java.util.Set;
import java.util.TreeSet;
import java.util.UUID;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.Future;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.TimeoutException;
import java.util.function.BooleanSupplier;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.AlterConfigOp;
import org.apache.kafka.clients.admin.ConfigEntry;
import org.apache.kafka.clients.admin.ConsumerGroupDescription;
import org.apache.kafka.clients.admin.MemberDescription;
import org.apache.kafka.clients.admin.NewPartitions;
import org.apache.kafka.clients.admin.NewTopic;
import org.apache.kafka.clients.admin.RecordsToDelete;
import org.apache.kafka.clients.admin.TopicDescription;
import org.apache.kafka.clients.consumer.ConsumerRebalanceListener;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.apache.kafka.clients.consumer.CooperativeStickyAssignor;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.consumer.OffsetAndMetadata;
import org.apache.kafka.clients.consumer.OffsetAndTimestamp;
import org.apache.kafka.clients.consumer.RangeAssignor;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.clients.producer.RecordMetadata;
import org.apache.kafka.common.ElectionType;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.config.ConfigResource;
import org.apache.kafka.common.errors.GroupIdNotFoundException;
import org.apache.kafka.common.header.Header;
import org.apache.kafka.common.header.internals.RecordHeader;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;

/**
 * The scenarios with Kafka's own client for Java: {@code Scenarios BOOTSTRAP_SERVERS [NAME ...]}.
 * The output is described in the README of the folder above.
 */
public final class Scenarios {
  private static final int RECORDS = 100;
  private static final int SECONDS = 30;
  private static final BufferedReader INPUT =
      new BufferedReader(new InputStreamReader(System.in, StandardCharsets.UTF_8));

  static String bootstrapServers;
  static Admin admin;

  /** This version of the client does not have the feature. */
  static final class Absent extends RuntimeException {
    private static final long serialVersionUID = 1;

    Absent(String reason) {
      super(reason);
    }
  }

  interface Scenario {
    void run() throws Exception;
  }

  private static Map<String, Scenario> scenarios() {
    Map<String, Scenario> all = new LinkedHashMap<>();
    for (String codec : List.of("none", "gzip", "snappy", "lz4", "zstd")) {
      all.put("produce-" + codec, () -> roundTrip(Map.of("compression.type", codec)));
    }
    all.put(
        "idempotent-producer",
        () -> roundTrip(Map.of("enable.idempotence", true, "batch.size", 100)));
    all.put("headers", Scenarios::headers);
    all.put("tombstones", Scenarios::tombstones);
    all.put("skipped-offsets", Scenarios::skippedOffsets);
    all.put("assign", Scenarios::assign);
    all.put("seek", Scenarios::seek);
    all.put("offsets-for-times", Scenarios::offsetsForTimes);
    all.put(
        "group-rebalance",
        () -> same(new TreeSet<>(rebalance(RangeAssignor.class)), Set.of(0, 1, 2, 3), "revoked"));
    all.put(
        "cooperative-rebalance",
        () -> same(rebalance(CooperativeStickyAssignor.class).size(), 2, "number of revoked"));
    all.put("static-membership", () -> staticMembership(Map.of()));
    all.put("manual-commit", () -> restart(Map.of()));
    all.put(
        "auto-commit",
        () -> restart(Map.of("enable.auto.commit", true, "auto.commit.interval.ms", 100)));
    all.put("create-topic", Scenarios::createTopic);
    all.put("describe-topic", Scenarios::describeTopic);
    all.put("create-partitions", Scenarios::createPartitions);
    all.put("delete-topic", Scenarios::deleteTopic);
    all.put("describe-configs", Scenarios::describeConfigs);
    all.put("alter-configs", Scenarios::alterConfigs);
    all.put("delete-records", Scenarios::deleteRecords);
    all.put("list-groups", Scenarios::listGroups);
    all.put("describe-group", Scenarios::describeGroup);
    all.put("list-group-offsets", Scenarios::listGroupOffsets);
    all.put("alter-group-offsets", Scenarios::alterGroupOffsets);
    all.put("delete-group-offsets", Scenarios::deleteGroupOffsets);
    all.put("delete-group", Scenarios::deleteGroup);
    all.put("describe-cluster", Scenarios::describeCluster);
    all.put("elect-leaders", Scenarios::electLeaders);
    all.put("describe-log-dirs", Scenarios::describeLogDirs);
    all.put("unknown-topic", () -> fails("UnknownTopicOrPartitionException",
        () -> admin.deleteTopics(List.of(unique("unknown"))).all().get()));
    all.put("topic-exists", () -> {
      String topic = newTopic(1);
      fails("TopicExistsException", () -> create(topic, 1, Map.of()));
    });
    all.put("invalid-config", () -> fails("InvalidConfigurationException",
        () -> create(unique("topic"), 1, Map.of("retention.ms", "soon"))));
    all.put("message-too-large", Scenarios::messageTooLarge);
    all.put("unknown-member", Scenarios::unknownMember);
    all.putAll(ofVersion4("ConsumerProtocol", "consumer-", "rebalance migration static commit pattern"));
    all.putAll(ofVersion4("Shares", "share-", "members outcomes delivery-limit renew read-committed"));
    all.putAll(Transactions.SCENARIOS);
    return all;
  }

  /** Return the scenarios of a class that is compiled only with version 4 of the client. */
  @SuppressWarnings("unchecked")
  private static Map<String, Scenario> ofVersion4(String type, String prefix, String names) {
    try {
      Object found = Class.forName(type).getConstructor().newInstance();
      return ((java.util.function.Supplier<Map<String, Scenario>>) found).get();
    } catch (ReflectiveOperationException error) {
      Map<String, Scenario> absent = new LinkedHashMap<>();
      for (String name : names.split(" ")) {
        absent.put(prefix + name, () -> {
          throw new Absent("needs version 4 of the client");
        });
      }
      return absent;
    }
  }

  public static void main(String[] arguments) throws Exception {
    bootstrapServers = arguments[0];
    admin = Admin.create(Map.of("bootstrap.servers", bootstrapServers));
    Map<String, Scenario> scenarios = scenarios();
    List<String> names = new ArrayList<>(Arrays.asList(arguments).subList(1, arguments.length));
    if (names.isEmpty()) {
      names.addAll(scenarios.keySet());
    }
    System.out.println("version " + System.getProperty("client.version"));
    ExecutorService threads = Executors.newCachedThreadPool();
    for (String name : names) {
      Scenario one = name.startsWith("security-") ? () -> Security.run(name) : scenarios.get(name);
      System.out.println(name + " " + outcome(threads, one));
    }
    System.out.flush();
    Runtime.getRuntime().halt(0); // threads of scenarios that took too long must not keep it alive
  }

  private static String outcome(ExecutorService threads, Scenario scenario) throws Exception {
    if (scenario == null) {
      return "failed the program has no such scenario";
    }
    Future<?> work =
        threads.submit(
            () -> {
              scenario.run();
              return null;
            });
    try {
      work.get(SECONDS, TimeUnit.SECONDS);
      return "ok";
    } catch (TimeoutException error) {
      work.cancel(true);
      return "failed not done within " + SECONDS + " s";
    } catch (ExecutionException error) {
      if (error.getCause() instanceof Absent absent) {
        return "absent " + absent.getMessage();
      }
      error.printStackTrace();
      return "failed " + error.getCause().toString().replaceAll("\\s+", " ");
    }
  }

  // ---- helpers ----------------------------------------------------------------------------------

  static void restartBroker() throws Exception {
    System.out.println("restart");
    INPUT.readLine();
  }

  static String unique(String kind) {
    return kind + "-" + UUID.randomUUID().toString().substring(0, 13);
  }

  static void same(Object found, Object expected, String what) {
    if (!Objects.equals(found, expected)) {
      throw new AssertionError(what + " is " + found + ", not " + expected);
    }
  }

  private static void until(BooleanSupplier condition, String what) throws InterruptedException {
    long end = System.nanoTime() + TimeUnit.SECONDS.toNanos(20);
    while (!condition.getAsBoolean()) {
      if (System.nanoTime() > end) {
        throw new AssertionError(what + ": not within 20 s");
      }
      Thread.sleep(10);
    }
  }

  private static void fails(String expected, Scenario call) throws Exception {
    try {
      call.run();
    } catch (ExecutionException error) {
      same(error.getCause().getClass().getSimpleName(), expected, "error");
      return;
    }
    throw new AssertionError("no " + expected);
  }

  static void create(String topic, int partitions, Map<String, String> configs)
      throws Exception {
    NewTopic wanted = new NewTopic(topic, partitions, (short) 1).configs(configs);
    admin.createTopics(List.of(wanted)).all().get();
  }

  static String newTopic(int partitions, String... configs) throws Exception {
    String topic = unique("topic");
    Map<String, String> settings = new HashMap<>();
    for (int index = 0; index < configs.length; index += 2) {
      settings.put(configs[index], configs[index + 1]);
    }
    create(topic, partitions, settings);
    return topic;
  }

  static KafkaProducer<String, String> producer(Map<String, Object> settings) {
    Properties all = new Properties();
    all.put("bootstrap.servers", bootstrapServers);
    all.putAll(settings);
    return new KafkaProducer<>(all, new StringSerializer(), new StringSerializer());
  }

  static KafkaConsumer<String, String> consumer(Map<String, Object> settings) {
    Properties all = new Properties();
    all.put("bootstrap.servers", bootstrapServers);
    all.put("auto.offset.reset", "earliest");
    all.put("enable.auto.commit", false);
    if (!settings.containsKey("group.protocol")) {
      all.put("heartbeat.interval.ms", 200);
    }
    all.put("max.poll.records", 10);
    all.putAll(settings);
    return new KafkaConsumer<>(all, new StringDeserializer(), new StringDeserializer());
  }

  private static KafkaConsumer<String, String> reading(String topic, Integer... partitions) {
    KafkaConsumer<String, String> reader = consumer(Map.of());
    reader.assign(Arrays.stream(partitions).map(each -> new TopicPartition(topic, each)).toList());
    return reader;
  }

  static void send(KafkaProducer<String, String> sender, String topic, int count)
      throws Exception {
    List<Future<RecordMetadata>> sent = new ArrayList<>();
    for (int number = 0; number < count; number++) {
      sent.add(sender.send(new ProducerRecord<>(topic, 0, null, "" + number)));
    }
    for (Future<RecordMetadata> each : sent) {
      each.get();
    }
  }

  static void send(String topic) throws Exception {
    try (KafkaProducer<String, String> sender = producer(Map.of())) {
      send(sender, topic, RECORDS);
    }
  }

  /** Return at least {@code count} records; a poll returns ten at most. */
  static List<ConsumerRecord<String, String>> receive(
      KafkaConsumer<String, String> reader, int count) throws Exception {
    List<ConsumerRecord<String, String>> found = new ArrayList<>();
    until(
        () -> {
          reader.poll(Duration.ofMillis(100)).forEach(found::add);
          return found.size() >= count;
        },
        count + " records");
    return found;
  }

  static List<Integer> values(List<ConsumerRecord<String, String>> records) {
    return records.stream().map(each -> Integer.valueOf(each.value())).toList();
  }

  private static List<Integer> numbers(int start, int end) {
    List<Integer> found = new ArrayList<>();
    for (int number = start; number < end; number++) {
      found.add(number);
    }
    return found;
  }

  // ---- produce ----------------------------------------------------------------------------------

  private static void roundTrip(Map<String, Object> settings) throws Exception {
    String topic = newTopic(1);
    try (KafkaProducer<String, String> sender = producer(settings)) {
      send(sender, topic, RECORDS);
    }
    try (KafkaConsumer<String, String> reader = reading(topic, 0)) {
      List<ConsumerRecord<String, String>> found = receive(reader, RECORDS);
      same(values(found), numbers(0, RECORDS), "records");
      same(found.get(RECORDS - 1).offset(), (long) RECORDS - 1, "last offset");
    }
  }

  private static void headers() throws Exception {
    String topic = newTopic(1);
    List<Header> sent =
        List.of(
            new RecordHeader("a", new byte[] {1}),
            new RecordHeader("a", new byte[0]),
            new RecordHeader("b", (byte[]) null),
            new RecordHeader("ü", new byte[] {-1}));
    try (KafkaProducer<String, String> sender = producer(Map.of())) {
      sender.send(new ProducerRecord<>(topic, 0, null, null, "x", sent)).get();
    }
    try (KafkaConsumer<String, String> reader = reading(topic, 0)) {
      same(List.of(receive(reader, 1).get(0).headers().toArray()), sent, "headers");
    }
  }

  private static void skippedOffsets() throws Exception {
    try (KafkaConsumer<String, String> reader = reading("skipped-offsets", 0)) {
      same(values(receive(reader, 3)), List.of(0, 1, 2), "records");
    }
  }

  private static void tombstones() throws Exception {
    String topic = newTopic(1);
    List<List<String>> sent =
        List.of(Arrays.asList("k", null), Arrays.asList(null, "v"), Arrays.asList("", ""));
    try (KafkaProducer<String, String> sender = producer(Map.of())) {
      for (List<String> each : sent) {
        sender.send(new ProducerRecord<>(topic, each.get(0), each.get(1))).get();
      }
    }
    try (KafkaConsumer<String, String> reader = reading(topic, 0)) {
      List<List<String>> found = new ArrayList<>();
      receive(reader, 3).forEach(each -> found.add(Arrays.asList(each.key(), each.value())));
      same(found, sent, "records");
    }
  }

  // ---- consume ----------------------------------------------------------------------------------

  private static void assign() throws Exception {
    String topic = newTopic(2);
    try (KafkaProducer<String, String> sender = producer(Map.of())) {
      sender.send(new ProducerRecord<>(topic, 0, null, "0")).get();
      sender.send(new ProducerRecord<>(topic, 1, null, "1")).get();
    }
    try (KafkaConsumer<String, String> reader = reading(topic, 0, 1)) {
      same(new TreeSet<>(values(receive(reader, 2))), Set.of(0, 1), "records");
    }
  }

  private static void seek() throws Exception {
    String topic = newTopic(1);
    send(topic);
    TopicPartition partition = new TopicPartition(topic, 0);
    try (KafkaConsumer<String, String> reader = reading(topic, 0);
        KafkaProducer<String, String> sender = producer(Map.of())) {
      receive(reader, 1);
      reader.seek(partition, 70);
      same(values(receive(reader, 1)).get(0), 70, "record");
      reader.seekToBeginning(List.of(partition));
      same(values(receive(reader, 1)).get(0), 0, "record");
      reader.seekToEnd(List.of(partition));
      same(reader.position(partition), (long) RECORDS, "position at the end");
      send(sender, topic, 1);
      same(receive(reader, 1).get(0).offset(), (long) RECORDS, "offset at the end");
    }
  }

  private static void offsetsForTimes() throws Exception {
    String topic = newTopic(1);
    long start = System.currentTimeMillis() - 1000;
    try (KafkaProducer<String, String> sender = producer(Map.of())) {
      for (int number = 0; number < 10; number++) {
        sender.send(new ProducerRecord<>(topic, 0, start + number * 10, null, "x")).get();
      }
    }
    TopicPartition partition = new TopicPartition(topic, 0);
    try (KafkaConsumer<String, String> reader = consumer(Map.of())) {
      Map<Integer, Long> expected = new LinkedHashMap<>(Map.of(0, 0L, 45, 5L, 90, 9L));
      expected.put(91, null);
      for (Map.Entry<Integer, Long> each : expected.entrySet()) {
        OffsetAndTimestamp found =
            reader.offsetsForTimes(Map.of(partition, start + each.getKey())).get(partition);
        same(found == null ? null : found.offset(), each.getValue(), each.getKey() + " ms");
      }
      same(reader.endOffsets(List.of(partition)), Map.of(partition, 10L), "end");
    }
  }

  /** A member of a group, which polls in its own thread and notes what it had to give up. */
  static final class Member implements ConsumerRebalanceListener, AutoCloseable {
    final List<Integer> revoked = new CopyOnWriteArrayList<>();
    volatile Set<Integer> partitions = Set.of();
    private volatile boolean isLeaving;
    private final Thread thread;

    Member(String topic, String group, Map<String, Object> settings) {
      Map<String, Object> all = new HashMap<>(settings);
      all.put("group.id", group);
      KafkaConsumer<String, String> reader = consumer(all);
      reader.subscribe(List.of(topic), this);
      thread =
          new Thread(
              () -> {
                try (reader) {
                  while (!isLeaving) {
                    reader.poll(Duration.ofMillis(50));
                    partitions = numbersOf(reader.assignment());
                  }
                }
              });
      thread.setDaemon(true);
      thread.start();
    }

    static Set<Integer> numbersOf(Collection<TopicPartition> partitions) {
      Set<Integer> found = new TreeSet<>();
      partitions.forEach(each -> found.add(each.partition()));
      return found;
    }

    @Override
    public void onPartitionsRevoked(Collection<TopicPartition> lost) {
      revoked.addAll(numbersOf(lost));
    }

    @Override
    public void onPartitionsAssigned(Collection<TopicPartition> assigned) {}

    @Override
    public void close() throws InterruptedException {
      isLeaving = true;
      thread.join(TimeUnit.SECONDS.toMillis(SECONDS));
    }
  }

  static void untilOwned(int each, int total, Member... members) throws Exception {
    until(
        () -> {
          Set<Integer> owned = new TreeSet<>();
          for (Member member : members) {
            if (member.partitions.size() != each) {
              return false;
            }
            owned.addAll(member.partitions);
          }
          return owned.size() == total;
        },
        members.length + " members own " + each + " partitions each");
  }

  /** Let a second member join and leave; return what the first one gave up for it. */
  private static List<Integer> rebalance(Class<?> assignor) throws Exception {
    String topic = newTopic(4);
    String group = unique("group");
    Map<String, Object> settings = Map.of("partition.assignment.strategy", assignor.getName());
    List<Integer> revoked;
    try (Member first = new Member(topic, group, settings)) {
      untilOwned(4, 4, first);
      try (Member second = new Member(topic, group, settings)) {
        untilOwned(2, 4, first, second);
        revoked = new ArrayList<>(first.revoked);
      }
      untilOwned(4, 4, first);
    }
    return revoked;
  }

  static void staticMembership(Map<String, Object> settings) throws Exception {
    String topic = newTopic(4);
    String group = unique("group");
    try (Member one = new Member(topic, group, instance("one", settings))) {
      Set<Integer> owned;
      try (Member two = new Member(topic, group, instance("two", settings))) {
        untilOwned(2, 4, one, two);
        owned = two.partitions;
        one.revoked.clear();
      }
      try (Member two = new Member(topic, group, instance("two", settings))) {
        untilOwned(2, 4, one, two);
        same(two.partitions, owned, "partitions after the restart");
      }
      same(one.revoked, List.of(), "partitions revoked from the other member");
    }
  }

  private static Map<String, Object> instance(String id, Map<String, Object> settings) {
    Map<String, Object> all = new HashMap<>(settings);
    all.put("group.instance.id", id);
    return all;
  }

  /** Commit ten of twenty records, restart the broker, and read on. */
  static void restart(Map<String, Object> settings) throws Exception {
    String topic = newTopic(1);
    TopicPartition partition = new TopicPartition(topic, 0);
    Map<String, Object> all = new HashMap<>(settings);
    all.put("group.id", unique("group"));
    try (KafkaProducer<String, String> sender = producer(Map.of())) {
      send(sender, topic, 20);
      try (KafkaConsumer<String, String> reader = consumer(all)) {
        reader.subscribe(List.of(topic));
        same(receive(reader, 10).size(), 10, "number of records");
        if (!settings.containsKey("enable.auto.commit")) {
          reader.commitSync();
        }
        reader.pause(List.of(partition));
        until(
            () -> {
              reader.poll(Duration.ofMillis(10)); // commits automatically
              OffsetAndMetadata found = reader.committed(Set.of(partition)).get(partition);
              return found != null && found.offset() == 10;
            },
            "the committed offset");
      }
      restartBroker();
      send(sender, topic, 1);
    }
    all.put("enable.auto.commit", false);
    try (KafkaConsumer<String, String> reader = consumer(all)) {
      reader.subscribe(List.of(topic));
      List<Integer> expected = numbers(10, 20);
      expected.add(0);
      same(values(receive(reader, 11)), expected, "records after the restart");
    }
  }

  // ---- administer -------------------------------------------------------------------------------

  private static TopicDescription describe(String topic) throws Exception {
    return admin.describeTopics(List.of(topic)).allTopicNames().get().get(topic);
  }

  private static String setting(ConfigResource.Type type, String name, String key)
      throws Exception {
    ConfigResource resource = new ConfigResource(type, name);
    return admin.describeConfigs(List.of(resource)).all().get().get(resource).get(key).value();
  }

  private static void createTopic() throws Exception {
    String topic = newTopic(3, "retention.ms", "12345");
    same(describe(topic).partitions().size(), 3, "partitions");
    same(setting(ConfigResource.Type.TOPIC, topic, "retention.ms"), "12345", "retention.ms");
  }

  private static void describeTopic() throws Exception {
    String topic = newTopic(2);
    same(admin.listTopics().names().get().contains(topic), true, "whether it is listed");
    List<Integer> sizes = describe(topic).partitions().stream().map(e -> e.isr().size()).toList();
    same(sizes, List.of(1, 1), "sizes of the ISR");
  }

  private static void createPartitions() throws Exception {
    String topic = newTopic(1);
    admin.createPartitions(Map.of(topic, NewPartitions.increaseTo(3))).all().get();
    same(describe(topic).partitions().size(), 3, "partitions");
  }

  private static void deleteTopic() throws Exception {
    String topic = newTopic(1);
    admin.deleteTopics(List.of(topic)).all().get();
    until(
        () -> {
          try {
            return !admin.listTopics().names().get().contains(topic);
          } catch (InterruptedException | ExecutionException error) {
            throw new AssertionError(error);
          }
        },
        "the topic is gone");
  }

  private static void describeConfigs() throws Exception {
    String node = admin.describeCluster().controller().get().idString();
    same(setting(ConfigResource.Type.BROKER, node, "num.partitions"), "1", "num.partitions");
    String topic = newTopic(1);
    same(setting(ConfigResource.Type.TOPIC, topic, "cleanup.policy"), "delete", "cleanup.policy");
  }

  private static void alterConfigs() throws Exception {
    String topic = newTopic(1, "retention.ms", "1000");
    ConfigResource resource = new ConfigResource(ConfigResource.Type.TOPIC, topic);
    AlterConfigOp change =
        new AlterConfigOp(
            new ConfigEntry("cleanup.policy", "compact"), AlterConfigOp.OpType.APPEND);
    admin.incrementalAlterConfigs(Map.of(resource, List.of(change))).all().get();
    String found = setting(ConfigResource.Type.TOPIC, topic, "cleanup.policy");
    same(found, "delete,compact", "cleanup.policy");
    same(setting(ConfigResource.Type.TOPIC, topic, "retention.ms"), "1000", "retention.ms");
  }

  private static void deleteRecords() throws Exception {
    String topic = newTopic(1);
    send(topic);
    TopicPartition partition = new TopicPartition(topic, 0);
    Map<TopicPartition, RecordsToDelete> wanted =
        Map.of(partition, RecordsToDelete.beforeOffset(60));
    long found = admin.deleteRecords(wanted).lowWatermarks().get(partition).get().lowWatermark();
    same(found, 60L, "low watermark");
    try (KafkaConsumer<String, String> reader = reading(topic, 0)) {
      same(values(receive(reader, 1)).get(0), 60, "first record");
    }
  }

  /** Return a group without members that has committed offset 10 of a topic. */
  private static String committedGroup(String topic) throws Exception {
    String group = unique("group");
    send(topic);
    try (KafkaConsumer<String, String> reader = consumer(Map.of("group.id", group))) {
      reader.subscribe(List.of(topic));
      receive(reader, 10);
      reader.commitSync();
    }
    return group;
  }

  @SuppressWarnings("removal") // its replacement is not in version 3
  private static List<String> groups() throws Exception {
    return admin.listConsumerGroups().all().get().stream().map(each -> each.groupId()).toList();
  }

  private static void listGroups() throws Exception {
    String group = committedGroup(newTopic(1));
    same(groups().contains(group), true, "whether it is listed");
  }

  private static ConsumerGroupDescription describeOne(String group) throws Exception {
    return admin.describeConsumerGroups(List.of(group)).all().get().get(group);
  }

  private static void describeGroup() throws Exception {
    String topic = newTopic(2);
    String group = unique("group");
    try (Member member = new Member(topic, group, Map.of("client.id", "a-client"))) {
      untilOwned(2, 2, member);
      MemberDescription found = describeOne(group).members().iterator().next();
      same(found.clientId(), "a-client", "client id");
      same(found.assignment().topicPartitions().size(), 2, "assigned partitions");
    }
    same(describeOne(group).members().size(), 0, "members");
  }

  private static Map<TopicPartition, Long> offsets(String group) throws Exception {
    Map<TopicPartition, Long> found = new HashMap<>();
    admin
        .listConsumerGroupOffsets(group)
        .partitionsToOffsetAndMetadata()
        .get()
        .forEach((partition, offset) -> found.put(partition, offset.offset()));
    return found;
  }

  private static void listGroupOffsets() throws Exception {
    String topic = newTopic(1);
    same(offsets(committedGroup(topic)), Map.of(new TopicPartition(topic, 0), 10L), "offsets");
  }

  private static void alterGroupOffsets() throws Exception {
    String topic = newTopic(1);
    String group = committedGroup(topic);
    TopicPartition partition = new TopicPartition(topic, 0);
    admin.alterConsumerGroupOffsets(group, Map.of(partition, new OffsetAndMetadata(42))).all().get();
    same(offsets(group), Map.of(partition, 42L), "offsets");
  }

  private static void deleteGroupOffsets() throws Exception {
    String topic = newTopic(1);
    String group = committedGroup(topic);
    admin.deleteConsumerGroupOffsets(group, Set.of(new TopicPartition(topic, 0))).all().get();
    same(offsets(group), Map.of(), "offsets");
  }

  private static void deleteGroup() throws Exception {
    String group = committedGroup(newTopic(1));
    admin.deleteConsumerGroups(List.of(group)).all().get();
    same(groups().contains(group), false, "whether it is listed");
    fails(
        GroupIdNotFoundException.class.getSimpleName(),
        () -> admin.deleteConsumerGroups(List.of(group)).all().get());
  }

  private static void describeCluster() throws Exception {
    List<Integer> nodes =
        admin.describeCluster().nodes().get().stream().map(each -> each.id()).toList();
    same(nodes, List.of(admin.describeCluster().controller().get().id()), "brokers");
    same(admin.describeCluster().clusterId().get().isEmpty(), false, "whether the id is empty");
  }

  private static void electLeaders() throws Exception {
    TopicPartition partition = new TopicPartition(newTopic(1), 0);
    String found =
        admin
            .electLeaders(ElectionType.PREFERRED, Set.of(partition))
            .partitions()
            .get()
            .get(partition)
            .map(error -> error.getClass().getSimpleName())
            .orElse("elected");
    same(found, "ElectionNotNeededException", "outcome");
  }

  private static void describeLogDirs() throws Exception {
    TopicPartition partition = new TopicPartition(newTopic(1), 0);
    int node = admin.describeCluster().controller().get().id();
    boolean isDescribed =
        admin.describeLogDirs(List.of(node)).allDescriptions().get().get(node).values().stream()
            .anyMatch(each -> each.replicaInfos().containsKey(partition));
    same(isDescribed, true, "whether the partition is described");
  }

  // ---- errors -----------------------------------------------------------------------------------

  private static void messageTooLarge() throws Exception {
    String topic = newTopic(1, "max.message.bytes", "1000");
    try (KafkaProducer<String, String> sender = producer(Map.of())) {
      fails(
          "RecordTooLargeException",
          () -> sender.send(new ProducerRecord<>(topic, "x".repeat(5000))).get());
    }
  }

  private static void unknownMember() throws Exception {
    String topic = newTopic(1);
    String group = unique("group");
    Map<TopicPartition, OffsetAndMetadata> wanted =
        Map.of(new TopicPartition(topic, 0), new OffsetAndMetadata(1));
    try (Member member = new Member(topic, group, Map.of())) {
      untilOwned(1, 1, member);
      fails(
          "UnknownMemberIdException",
          () -> admin.alterConsumerGroupOffsets(group, wanted).all().get());
    }
  }

  private Scenarios() {}
}
