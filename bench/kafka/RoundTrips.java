// Sends one record at a time and reads it with a consumer of all partitions; see loads.py.
// Arguments: bootstrap servers, topic, number of partitions. Each line of input is a number of
// round trips, which the program prints when they are complete.

import java.time.Duration;
import java.util.Map;
import java.util.Scanner;
import java.util.stream.IntStream;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;

public class RoundTrips {
    public static void main(String[] args) {
        Map<String, Object> settings = Map.of("bootstrap.servers", args[0], "linger.ms", 0);
        var partitions = IntStream.range(0, Integer.parseInt(args[2]))
            .mapToObj(number -> new TopicPartition(args[1], number)).toList();
        try (var producer = new KafkaProducer<>(settings, new StringSerializer(), new StringSerializer());
             var consumer = new KafkaConsumer<>(settings, new StringDeserializer(), new StringDeserializer())) {
            consumer.assign(partitions);
            consumer.seekToEnd(partitions);
            partitions.forEach(consumer::position);
            long sent = 0;
            for (var input = new Scanner(System.in); input.hasNextInt(); ) {
                int count = input.nextInt();
                for (int trip = 0; trip < count; trip++) {
                    String key = "key-" + sent++;
                    producer.send(new ProducerRecord<>(args[1], key, "x".repeat(100)));
                    var records = consumer.poll(Duration.ofSeconds(60));
                    if (records.count() != 1 || !records.iterator().next().key().equals(key)) {
                        throw new IllegalStateException("the consumer did not get " + key);
                    }
                }
                System.out.println(count);
            }
        }
    }
}
