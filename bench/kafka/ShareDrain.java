import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.concurrent.Callable;
import java.util.concurrent.Executors;
import java.util.concurrent.atomic.AtomicLong;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.AlterConfigOp;
import org.apache.kafka.clients.admin.ConfigEntry;
import org.apache.kafka.clients.admin.NewTopic;
import org.apache.kafka.clients.consumer.KafkaShareConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.config.ConfigResource;
import org.apache.kafka.common.serialization.ByteArrayDeserializer;
import org.apache.kafka.common.serialization.ByteArraySerializer;

/**
 * {@code ShareDrain SERVERS MEMBERS PARTITIONS}: for each number on stdin, queues so many records,
 * prints "queued", lets a share group accept them, and prints the seconds that this has taken.
 */
public final class ShareDrain {
  private static final String NAME = "queue";

  public static void main(String[] arguments) throws Exception {
    int count = Integer.parseInt(arguments[1]), partitions = Integer.parseInt(arguments[2]);
    Admin admin = Admin.create(Map.of("bootstrap.servers", arguments[0]));
    admin.createTopics(List.of(new NewTopic(NAME, partitions, (short) 1))).all().get();
    var earliest = new AlterConfigOp(new ConfigEntry("share.auto.offset.reset", "earliest"), AlterConfigOp.OpType.SET);
    admin.incrementalAlterConfigs(Map.of(new ConfigResource(ConfigResource.Type.GROUP, NAME), List.of(earliest))).all().get();
    var members = new ArrayList<KafkaShareConsumer<byte[], byte[]>>();
    for (int number = 0; number < count; number++) {
      Map<String, Object> settings = Map.of("bootstrap.servers", arguments[0], "group.id", NAME);
      members.add(new KafkaShareConsumer<>(settings, new ByteArrayDeserializer(), new ByteArrayDeserializer()));
      members.get(number).subscribe(List.of(NAME));
    }
    // Two intervals of heartbeats give each member its final assignment.
    for (long end = System.nanoTime() + 12_000_000_000L; System.nanoTime() < end; ) {
      members.forEach(each -> each.poll(Duration.ofMillis(50)));
    }
    Map<String, Object> settings = Map.of("bootstrap.servers", arguments[0]);
    var producer = new KafkaProducer<>(settings, new ByteArraySerializer(), new ByteArraySerializer());
    var threads = Executors.newFixedThreadPool(count);
    var input = new BufferedReader(new InputStreamReader(System.in));
    for (String line; (line = input.readLine()) != null; ) {
      long records = Long.parseLong(line);
      for (long number = 0; number < records; number++) {
        producer.send(new ProducerRecord<>(NAME, (int) (number % partitions), null, new byte[100]));
      }
      producer.flush();
      System.out.println("queued");
      AtomicLong left = new AtomicLong(records), ended = new AtomicLong();
      var work = new ArrayList<Callable<Void>>();
      members.forEach(each -> work.add(() -> drain(each, left, ended)));
      long began = System.nanoTime();
      for (var result : threads.invokeAll(work)) {
        result.get();
      }
      // The acknowledgements of a poll can still wait behind a fetch.
      var spec = Map.of(NAME, new org.apache.kafka.clients.admin.ListShareGroupOffsetsSpec());
      long lag = 1;
      for (int attempt = 0; lag > 0 && attempt < 50; attempt++) {
        members.forEach(each -> left.addAndGet(-each.poll(Duration.ofMillis(10)).count()));
        lag = admin.listShareGroupOffsets(spec).all().get().get(NAME).values().stream()
            .mapToLong(each -> each.lag().orElseThrow()).sum();
      }
      System.out.println(left.get() == 0 && lag == 0 ? (ended.get() - began) / 1e9 : "left " + left + ", lag " + lag);
    }
    System.exit(0);
  }

  private static Void drain(KafkaShareConsumer<byte[], byte[]> member, AtomicLong left, AtomicLong ended) {
    while (left.get() > 0) {
      int count = member.poll(Duration.ofMillis(20)).count();
      if (count > 0 && left.addAndGet(-count) <= 0) {
        ended.set(System.nanoTime());
      }
    }
    member.commitSync();
    return null;
  }
}
