package standin;

import java.io.IOException;
import java.nio.file.*;
import java.util.*;
import javax.security.auth.login.*;
import org.apache.zookeeper.server.*;
import org.apache.zookeeper.server.quorum.QuorumPeerConfig;

/** Collects the settings that a test has made for its server. */
final class Settings {
    private static final String OF_SERVERS = "(zookeeper|znode|jute|readonlymode)\\..*";
    /** The tests have one JVM for clients and servers, and ZooKeeper copies unknown lines of zoo.cfg into it. */
    private static final String NOT_OF_SERVERS = "zookeeper\\.(client\\.secure|clientCnxnSocket|sasl\\..*|request\\.timeout"
        + "|disableAutoWatchReset|server\\..*|group.*|weight.*|version|fips-mode|junit.*|test.*)";

    private final StringBuilder lines = new StringBuilder();

    /** Adds a line to the zoo.cfg. */
    Settings add(String name, Object value) {
        return addLines(name + "=" + value);
    }

    Settings addLines(String text) {
        lines.append(text).append('\n');
        return this;
    }

    /** Each of the ports may be null. */
    Settings addPorts(ServerCnxnFactory plain, ServerCnxnFactory secure) {
        if (plain != null) {
            add("clientPort", plain.getLocalPort());
        }
        if (secure != null) {
            add("secureClientPort", secure.getLocalPort());
        }
        ServerCnxnFactory any = plain == null ? secure : plain;
        return any == null ? this : add("maxClientCnxns", Math.max(0, any.getMaxClientCnxnsPerHost()));
    }

    /** Starts a server with the lines, and with what the test has set in its JVM. */
    Server start() throws IOException {
        if (lines.indexOf("reconfigEnabled") < 0) {
            add("reconfigEnabled", QuorumPeerConfig.isReconfigEnabled());
        }
        if (lines.indexOf("standaloneEnabled") < 0) {
            add("standaloneEnabled", QuorumPeerConfig.isStandaloneEnabled());
        }
        return new Server(Files.writeString(Files.createTempFile("zoo", ".cfg"), lines), options());
    }

    private String options() throws IOException {
        boolean hasTls = lines.indexOf("secureClientPort") >= 0 || Boolean.getBoolean("zookeeper.client.portUnification");
        Map<String, Object> options = new TreeMap<>();
        for (String name : System.getProperties().stringPropertyNames()) {
            String value = System.getProperty(name);
            boolean isOfClientTls = name.matches("zookeeper\\.ssl\\.(?!quorum).*");
            boolean isUnused = (isOfClientTls && !hasTls) || value.endsWith("InvalidAuthProvider");
            if (name.matches(OF_SERVERS) && !name.matches(NOT_OF_SERVERS) && !isUnused) {
                options.put(name, value);
            }
        }
        options.put("zookeeper.snapCount", SyncRequestProcessor.getSnapCount());
        AppConfigurationEntry[] modules = loginModules();
        if (modules != null) {
            options.put("java.security.auth.login.config", jaasFile(modules));
        }
        StringJoiner text = new StringJoiner(" ");
        options.forEach((name, value) -> text.add("\"-D" + name + "=" + value + "\""));
        return text.toString();
    }

    private static AppConfigurationEntry[] loginModules() {
        try {
            String section = System.getProperty("zookeeper.sasl.serverconfig", "Server");
            return Configuration.getConfiguration().getAppConfigurationEntry(section);
        } catch (SecurityException absent) {
            return null;
        }
    }

    /** Tests also define their users in memory. */
    private static Path jaasFile(AppConfigurationEntry[] modules) throws IOException {
        StringBuilder text = new StringBuilder("Server {\n");
        for (AppConfigurationEntry module : modules) {
            text.append(module.getLoginModuleName() + " required");
            module.getOptions().forEach((key, value) -> text.append("\n" + key + "=\"" + value + "\""));
            text.append(";\n");
        }
        return Files.writeString(Files.createTempFile("jaas", ".conf"), text + "};\n");
    }
}
