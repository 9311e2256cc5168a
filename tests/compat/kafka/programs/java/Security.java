import java.io.Reader;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Properties;
import java.util.Set;
import javax.security.auth.callback.Callback;
import javax.security.auth.callback.UnsupportedCallbackException;
import javax.security.auth.login.AppConfigurationEntry;
import org.apache.kafka.common.security.auth.AuthenticateCallbackHandler;
import org.apache.kafka.common.security.oauthbearer.OAuthBearerToken;
import org.apache.kafka.common.security.oauthbearer.OAuthBearerTokenCallback;

/** The scenarios {@code security-*}. An instance gives the client its OAuth token. */
public final class Security implements AuthenticateCallbackHandler {
  private static volatile String token;

  private record Token(
      String value, Set<String> scope, long lifetimeMs, String principalName, Long startTimeMs)
      implements OAuthBearerToken {}

  static void run(String name) throws Exception {
    Properties login = new Properties();
    try (Reader file =
        Files.newBufferedReader(Path.of(System.getenv("KAFKA_LOGINS"), name + ".properties"))) {
      login.load(file);
    }
    token = login.getProperty("token");
    String topic = login.getProperty("topic");
    Map<String, Object> settings = new HashMap<>(Map.of("group.id", topic));
    login.forEach((key, value) -> settings.put((String) key, value));
    try (var sender = Scenarios.producer(settings)) {
      Scenarios.send(sender, topic, 3);
    }
    try (var reader = Scenarios.consumer(settings)) {
      reader.subscribe(List.of(topic));
      Scenarios.same(Scenarios.values(Scenarios.receive(reader, 3)), List.of(0, 1, 2), "records");
    }
  }

  @Override
  public void handle(Callback[] callbacks) throws UnsupportedCallbackException {
    for (Callback each : callbacks) {
      if (!(each instanceof OAuthBearerTokenCallback wanted)) {
        throw new UnsupportedCallbackException(each);
      }
      long now = System.currentTimeMillis();
      wanted.token(new Token(token, Set.of(), now + 600_000, "client", now));
    }
  }

  @Override
  public void configure(Map<String, ?> configs, String name, List<AppConfigurationEntry> entries) {}

  @Override
  public void close() {}
}
