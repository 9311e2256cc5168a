import java.time.Duration;
import java.util.List;
import java.util.Properties;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.KafkaException;
import org.apache.kafka.common.errors.InvalidProducerEpochException;
import org.apache.kafka.common.errors.InvalidTxnStateException;
import org.apache.kafka.common.errors.ProducerFencedException;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;

/** The program of the pipeline with Kafka's client for Java; __init__.py describes it. */
public final class Transform {
  private static final int ABORT_EVERY = 7;
  private static final int WORK_MS = 30;
  private static final int FENCED_STATUS = 3;

  public static void main(String[] arguments) throws InterruptedException {
    try {
      run(arguments[0], arguments[1]);
    } catch (ProducerFencedException | InvalidProducerEpochException | InvalidTxnStateException error) {
      System.exit(FENCED_STATUS);
    }
  }

  private static void run(String servers, String transactionalId) throws InterruptedException {
    Properties settings = new Properties();
    settings.put("bootstrap.servers", servers);
    settings.put("transactional.id", transactionalId);
    settings.put("transaction.timeout.ms", 8000);
    settings.put("group.id", "pipeline");
    settings.put("auto.offset.reset", "earliest");
    settings.put("enable.auto.commit", false);
    settings.put("isolation.level", "read_committed");
    settings.put("session.timeout.ms", 2000);
    settings.put("heartbeat.interval.ms", 200);
    var producer = new KafkaProducer<>(settings, new StringSerializer(), new StringSerializer());
    producer.initTransactions();
    var consumer = new KafkaConsumer<>(settings, new StringDeserializer(), new StringDeserializer());
    consumer.subscribe(List.of("input"));
    int count = 0;
    while (true) {
      var batch = consumer.poll(Duration.ofSeconds(1));
      if (batch.isEmpty()) {
        continue;
      }
      producer.beginTransaction();
      try {
        for (var each : batch) {
          long number = Long.parseLong(each.value());
          String value = number * number + " " + transactionalId;
          producer.send(new ProducerRecord<>("output", each.partition(), null, value));
        }
        Thread.sleep(WORK_MS);
        producer.sendOffsetsToTransaction(batch.nextOffsets(), consumer.groupMetadata());
        Thread.sleep(WORK_MS);
        if (count++ % ABORT_EVERY != 0) {
          producer.commitTransaction();
          continue;
        }
      } catch (InvalidTxnStateException error) {
        throw error; // a commit after the timeout, with version 2
      } catch (KafkaException error) {
        System.err.println(error); // if the error is fatal, the abort fails too
      }
      producer.abortTransaction();
      for (var partition : batch.partitions()) {
        consumer.seek(partition, batch.records(partition).get(0).offset());
      }
    }
  }

  private Transform() {}
}
