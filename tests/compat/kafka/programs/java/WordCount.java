import java.util.List;
import java.util.Properties;
import org.apache.kafka.common.serialization.Serdes;
import org.apache.kafka.streams.KafkaStreams;
import org.apache.kafka.streams.StreamsBuilder;
import org.apache.kafka.streams.errors.StreamsUncaughtExceptionHandler.StreamThreadExceptionResponse;

/**
 * Counts the words of the topic NAME-lines with Kafka Streams, and writes every new count to
 * NAME-counts: {@code WordCount BOOTSTRAP_SERVERS NAME STATE_DIRECTORY COMMIT_INTERVAL_MS}.
 */
public final class WordCount {
  public static void main(String[] arguments) {
    String name = arguments[1];
    Properties settings = new Properties();
    settings.put("bootstrap.servers", arguments[0]);
    settings.put("application.id", name);
    settings.put("state.dir", arguments[2]);
    settings.put("commit.interval.ms", arguments[3]);
    settings.put("processing.guarantee", "exactly_once_v2");
    settings.put("default.key.serde", Serdes.StringSerde.class);
    settings.put("default.value.serde", Serdes.StringSerde.class);
    settings.put("statestore.cache.max.bytes", 0); // one output record for each word
    settings.put("session.timeout.ms", 6000); // the next process waits so long for a killed one
    settings.put("heartbeat.interval.ms", 500);

    StreamsBuilder builder = new StreamsBuilder();
    builder
        .<String, String>stream(name + "-lines")
        .flatMapValues(line -> List.of(line.split(" ")))
        .groupBy((key, word) -> word)
        .count()
        .toStream()
        .mapValues(count -> count.toString())
        .to(name + "-counts");
    KafkaStreams streams = new KafkaStreams(builder.build(), settings);
    streams.setUncaughtExceptionHandler(
        (Throwable error) -> {
          error.printStackTrace();
          return StreamThreadExceptionResponse.SHUTDOWN_CLIENT;
        });
    streams.start();
  }

  private WordCount() {}
}
