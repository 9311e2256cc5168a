// A producer or a member of a group with default settings; see failover_clients.py.
// Arguments: bootstrap servers, topic, and the group of a member. Each line of input is the number
// of a step, which the program prints when the step is complete.

import java.time.Duration;
import java.util.List;
import java.util.Map;
import java.util.Scanner;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;

public class Failover {
    public static void main(String[] args) throws Exception {
        var input = new Scanner(System.in);
        if (args.length == 2) {
            Map<String, Object> settings = Map.of("bootstrap.servers", args[0]);
            var producer = new KafkaProducer<>(settings, new StringSerializer(), new StringSerializer());
            while (input.hasNext()) {
                String step = input.next();
                producer.send(new ProducerRecord<>(args[1], step)).get();
                System.out.println(step);
            }
            return;
        }
        Map<String, Object> settings =
            Map.of("bootstrap.servers", args[0], "group.id", args[2], "auto.offset.reset", "earliest");
        var consumer = new KafkaConsumer<>(settings, new StringDeserializer(), new StringDeserializer());
        consumer.subscribe(List.of(args[1]));
        while (input.hasNext()) {
            String step = input.next();
            if (consumer.poll(Duration.ofSeconds(60)).count() != 1) {
                throw new IllegalStateException("the consumer did not get one record");
            }
            consumer.commitSync();
            System.out.println(step);
        }
    }
}
