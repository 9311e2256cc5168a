package standin;

import java.io.IOException;
import java.nio.file.*;
import java.util.Map;
import java.util.concurrent.ConcurrentHashMap;
import org.apache.zookeeper.server.ServerCnxnFactory;
import org.apache.zookeeper.server.quorum.QuorumPeer;
import org.apache.zookeeper.server.quorum.QuorumPeer.ServerState;
import org.objenesis.ObjenesisHelper;

/** Runs a zkserver for each member of an ensemble. */
public final class Peers {
    private static final Map<QuorumPeer, Server> SERVERS = new ConcurrentHashMap<>();

    /** `file` is the test's own zoo.cfg, or null. */
    public static void start(QuorumPeer peer, ServerCnxnFactory plain, ServerCnxnFactory secure, String file) throws IOException {
        if (peer.getClass() != QuorumPeer.class) {
            Attempt.needsInternals("a subclass of QuorumPeer");
        }
        if (peer.areLocalSessionsEnabled()) {
            Attempt.current.notes.add("the test has enabled local sessions");
        }
        Settings settings = new Settings();
        if (file == null) {
            describe(peer, settings.addPorts(plain, secure));
        } else {
            settings.addLines(Files.readString(Path.of(file)));
        }
        SERVERS.put(peer, settings.start());
    }

    private static void describe(QuorumPeer peer, Settings settings) throws IOException {
        Path data = Port.dataOf(peer.getTxnFactory());
        Files.writeString(Files.createDirectories(data).resolve("myid"), String.valueOf(peer.getMyId()));
        if (Files.exists(data.resolveSibling("initialize"))) {
            Files.move(data.resolveSibling("initialize"), data.resolve("initialize"), StandardCopyOption.REPLACE_EXISTING);
        }
        settings.add("dataDir", data)
            .add("tickTime", peer.getTickTime())
            .add("initLimit", peer.getInitLimit())
            .add("syncLimit", peer.getSyncLimit())
            .addLines(peer.getQuorumVerifier().toString().replaceAll("version=.*", ""));
        // The base class of many tests names an oracle, which ZooKeeper asks only if there are two voters.
        if (peer.getQuorumVerifier().getNeedOracle() && peer.getQuorumVerifier().getVotingMembers().size() == 2) {
            settings.add("oraclePath", peer.getQuorumVerifier().getOraclePath());
        }
    }

    public static void await(QuorumPeer peer) {
        Server server = SERVERS.get(peer);
        if (server != null) {
            server.join();
        }
    }

    public static void stop(QuorumPeer peer) {
        Server server = SERVERS.remove(peer);
        if (server != null) {
            server.stop();
        }
    }

    public static ServerState state(QuorumPeer peer) {
        return switch (mode(peer)) {
            case "leader" -> ServerState.LEADING;
            case "follower" -> ServerState.FOLLOWING;
            case "observer" -> ServerState.OBSERVING;
            default -> ServerState.LOOKING;
        };
    }

    public static long leaderId() {
        for (QuorumPeer peer : SERVERS.keySet()) {
            if (mode(peer).equals("leader")) {
                return peer.getMyId();
            }
        }
        return -1;
    }

    /** Tests compare the fields `leader`, `follower` and `observer` with null. */
    public static Object role(QuorumPeer peer, String name, Class<?> type) {
        return mode(peer).equals(name) ? ObjenesisHelper.newInstance(type) : null;
    }

    private static String mode(QuorumPeer peer) {
        Server server = SERVERS.get(peer);
        return server == null ? "" : server.mode();
    }
}
