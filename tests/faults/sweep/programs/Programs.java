import java.io.BufferedReader;
import java.io.IOException;
import java.io.InputStreamReader;
import java.time.Duration;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Properties;
import java.util.concurrent.Semaphore;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.consumer.OffsetAndMetadata;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.KafkaException;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;

/** The programs with Kafka's client for Java; __init__.py describes them. */
public final class Programs {
  private static final int INPUTS_COUNT = 2;
  private static final int OUTPUTS_COUNT = 3;
  private static final int ROUND_COUNT = 6;
  private static final int BATCH_BYTES = 1000;

  private final String name;
  private final String program;
  private final String servers;
  private final String source;
  private final String topic;
  private final String protocol;
  private final Semaphore mayContinue = new Semaphore(0);

  public static void main(String[] arguments) throws IOException {
    var jobs = new HashMap<String, Programs>();
    var input = new BufferedReader(new InputStreamReader(System.in));
    for (String line = input.readLine(); line != null; line = input.readLine()) {
      String[] words = line.split(" ");
      if (words[1].equals("start")) {
        var job = new Programs(words);
        jobs.put(job.name, job);
        new Thread(job::run).start();
      } else {
        jobs.get(words[0]).mayContinue.release();
      }
    }
    Runtime.getRuntime().halt(0); // a program may hang
  }

  private Programs(String[] words) {
    name = words[0];
    program = words[2];
    servers = words[3];
    source = words[4];
    topic = words[5];
    protocol = words[6];
  }

  private void run() {
    try {
      switch (program) {
        case "produce" -> produce();
        case "transact" -> transact();
        case "transform" -> transform();
        case "consume" -> consume();
        default -> throw new IllegalArgumentException(program);
      }
    } catch (RuntimeException error) {
      report("error " + error + " " + error.getCause());
    }
    report("end");
  }

  private void produce() {
    try (var producer = newProducer(false)) {
      for (int first : List.of(0, ROUND_COUNT)) {
        pauseBefore(first);
        for (int number = first; number < first + ROUND_COUNT; number++) {
          String sent = "sent " + number + " ";
          producer.send(
              record(number),
              (stored, error) -> report(error == null ? sent + stored.offset() : "error " + error));
        }
        producer.flush();
      }
    }
  }

  private void transact() {
    try (var producer = newProducer(true)) {
      producer.initTransactions();
      for (int first : List.of(0, ROUND_COUNT)) {
        pauseBefore(first);
        while (true) {
          producer.beginTransaction();
          try {
            send(producer, first, ROUND_COUNT);
            producer.commitTransaction();
            break;
          } catch (KafkaException error) {
            report("aborted " + error);
          }
          producer.abortTransaction(); // throws a fatal error again
        }
        reportCommit(first, ROUND_COUNT);
      }
    }
  }

  private void transform() {
    try (var producer = newProducer(true);
        var consumer = newConsumer()) {
      producer.initTransactions();
      int transactionsCount = 0;
      for (int offset = nextOffset(consumer); offset < INPUTS_COUNT; offset = nextOffset(consumer)) {
        producer.beginTransaction();
        try {
          send(producer, offset * OUTPUTS_COUNT, OUTPUTS_COUNT);
          producer.sendOffsetsToTransaction(offsetsAfter(offset), consumer.groupMetadata());
          if (++transactionsCount != 2) {
            producer.commitTransaction();
            reportCommit(offset * OUTPUTS_COUNT, OUTPUTS_COUNT);
            continue;
          }
        } catch (KafkaException error) {
          report("aborted " + error);
        }

        producer.abortTransaction(); // throws a fatal error again
        for (var partition : consumer.assignment()) {
          consumer.seek(partition, offset);
        }
      }
    }
  }

  private void consume() {
    while (true) {
      try (var consumer = newConsumer()) {
        for (int count = 0; count < 2; count++) {
          int offset = nextOffset(consumer);
          if (offset == INPUTS_COUNT) {
            return;
          }
          report("read " + offset);

          try {
            consumer.commitSync(offsetsAfter(offset));
            report("committed " + offset);
          } catch (KafkaException error) {
            report("aborted " + error);
          }
        }
      }
    }
  }

  private Properties settings(String role) {
    var settings = new Properties();
    settings.put("bootstrap.servers", servers);
    settings.put("client.id", name + "." + role);
    settings.put("retry.backoff.ms", 20);
    settings.put("reconnect.backoff.ms", 20);
    settings.put("reconnect.backoff.max.ms", 200);
    settings.put("metric.reporters", "");
    return settings;
  }

  private KafkaProducer<String, String> newProducer(boolean isTransactional) {
    var settings = settings("producer");
    settings.put("linger.ms", 0);
    settings.put("batch.size", BATCH_BYTES);
    if (isTransactional) {
      settings.put("transactional.id", name);
    }
    return new KafkaProducer<>(settings, new StringSerializer(), new StringSerializer());
  }

  private KafkaConsumer<String, String> newConsumer() {
    var settings = settings("consumer");
    settings.put("group.id", name);
    settings.put("group.protocol", protocol);
    settings.put("auto.offset.reset", "earliest");
    settings.put("enable.auto.commit", false);
    settings.put("isolation.level", "read_committed");
    settings.put("max.partition.fetch.bytes", BATCH_BYTES);
    settings.put("fetch.max.wait.ms", 1500);
    settings.put("max.poll.records", 1);
    if (protocol.equals("classic")) {
      settings.put("session.timeout.ms", 8000);
      settings.put("heartbeat.interval.ms", 1500);
    }

    var consumer = new KafkaConsumer<>(settings, new StringDeserializer(), new StringDeserializer());
    consumer.subscribe(List.of(source));
    return consumer;
  }

  private static int nextOffset(KafkaConsumer<String, String> consumer) {
    while (true) {
      for (var record : consumer.poll(Duration.ofSeconds(1))) {
        return (int) record.offset();
      }
    }
  }

  private Map<TopicPartition, OffsetAndMetadata> offsetsAfter(int offset) {
    return Map.of(new TopicPartition(source, 0), new OffsetAndMetadata(offset + 1));
  }

  private ProducerRecord<String, String> record(int number) {
    String key = String.valueOf(number);
    String value = key + " ".repeat(BATCH_BYTES - 200 - key.length());
    return new ProducerRecord<>(topic, number % 2, key, value);
  }

  private void send(KafkaProducer<String, String> producer, int first, int count) {
    for (int number = first; number < first + count; number++) {
      producer.send(record(number));
    }
  }

  private void pauseBefore(int first) {
    if (first > 0) {
      report("paused");
      mayContinue.acquireUninterruptibly();
    }
  }

  private void reportCommit(int first, int count) {
    for (int number = first; number < first + count; number++) {
      report("sent " + number + " -1");
    }
  }

  private void report(String event) {
    System.out.println(name + " " + event.replace('\n', ' '));
  }
}
