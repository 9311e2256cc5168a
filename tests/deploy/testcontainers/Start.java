import java.util.Scanner;
import java.util.function.Supplier;
import org.testcontainers.containers.GenericContainer;
import org.testcontainers.kafka.ConfluentKafkaContainer;
import org.testcontainers.kafka.KafkaContainer;
import org.testcontainers.utility.DockerImageName;

/** Starts the image with Testcontainers for Java. check_testcontainers.py describes the lines. */
public class Start {
    static final Scanner INPUT = new Scanner(System.in);

    static void use(String mode, GenericContainer<?> container, Supplier<String> address) {
        try (container) {
            container.start();
            System.out.println("READY " + mode + " " + address.get().replace("PLAINTEXT://", ""));
            INPUT.nextLine();
        }
    }

    @SuppressWarnings("deprecation")
    public static void main(String[] arguments) {
        var image = DockerImageName.parse(arguments[0]);
        var confluent = image.asCompatibleSubstituteFor("confluentinc/cp-kafka");
        var first = new org.testcontainers.containers.KafkaContainer(confluent);
        use("zookeeper", first, first::getBootstrapServers);
        var second = new org.testcontainers.containers.KafkaContainer(confluent).withKraft();
        use("kraft", second, second::getBootstrapServers);
        var third = new ConfluentKafkaContainer(confluent);
        use("ConfluentKafkaContainer", third, third::getBootstrapServers);
        var fourth = new KafkaContainer(image.asCompatibleSubstituteFor("apache/kafka"));
        use("KafkaContainer", fourth, fourth::getBootstrapServers);
    }
}
