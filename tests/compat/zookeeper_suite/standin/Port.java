package standin;

import java.io.IOException;
import java.lang.reflect.Method;
import java.net.*;
import java.nio.file.Path;
import java.util.*;
import org.apache.zookeeper.server.*;
import org.apache.zookeeper.server.persistence.FileTxnSnapLog;

/** Stands in for a client port. It opens no socket: a standalone zkserver does, at `startup`. */
public final class Port extends ServerCnxnFactory {
    private InetSocketAddress address;
    private int maxPerHost;
    private Settings settings;
    private Server server;

    /** Returns zkserver's data directory, beside the files of the Java server. */
    static Path dataOf(FileTxnSnapLog files) {
        return files.getSnapDir().toPath().resolveSibling("zkserver");
    }

    @Override
    public void configure(InetSocketAddress address, int maxPerHost, int backlog, boolean isSecure) {
        this.address = address;
        this.maxPerHost = maxPerHost;
        this.secure = isSecure;
    }

    @Override
    public void startup(ZooKeeperServer given, boolean isFirstPort) throws IOException {
        if (given.getClass() != ZooKeeperServer.class) {
            Attempt.needsInternals("a subclass of ZooKeeperServer");
        }
        if (server != null) { // a test gives its open port to another server
            server.stop();
        }
        setZooKeeperServer(given);
        Port plain = secure ? null : this;
        if (!isFirstPort) { // one process has both ports
            plain = (Port) given.getServerCnxnFactory();
            plain.server.stop();
        }
        InetAddress host = address.getAddress();
        settings = new Settings()
            .addPorts(plain, secure ? this : null)
            .add("clientPortAddress", host.getHostAddress().replaceAll("%.*", ""))
            .add("dataDir", dataOf(given.getTxnLogFactory()))
            .add("tickTime", given.getTickTime())
            .add("minSessionTimeout", given.getMinSessionTimeout())
            .add("maxSessionTimeout", given.getMaxSessionTimeout());
        server = settings.start();
        if (address.getPort() == 0) {
            address = new InetSocketAddress(host, server.port);
        }
    }

    /** Starts the server again, with the present system properties. */
    void restart() throws IOException {
        server.stop();
        server = settings.start();
    }

    @Override
    public void shutdown() {
        if (server != null) {
            server.stop();
            releaseMainThread();
        }
    }

    /** ZooKeeperServerMain waits for this state. */
    private void releaseMainThread() {
        try {
            Class<?> states = Class.forName(ZooKeeperServer.class.getName() + "$State");
            Method setState = ZooKeeperServer.class.getDeclaredMethod("setState", states);
            setState.setAccessible(true);
            for (Object state : states.getEnumConstants()) {
                if (state.toString().equals("SHUTDOWN")) {
                    setState.invoke(zkServer, state);
                }
            }
        } catch (ReflectiveOperationException error) {
            throw new IllegalStateException(error);
        }
    }

    @Override
    public void join() {
        if (server != null) {
            server.join();
        }
    }

    private static <T> T unavailable(String method) {
        Attempt.needsInternals("ServerCnxnFactory." + method);
        return null;
    }

    @Override public int getLocalPort() { return address.getPort(); }
    @Override public InetSocketAddress getLocalAddress() { return address; }
    @Override public int getMaxClientCnxnsPerHost() { return maxPerHost; }
    @Override public int getSocketListenBacklog() { return -1; }
    @Override public void start() { unavailable("start"); }
    @Override public void setMaxClientCnxnsPerHost(int count) { unavailable("setMaxClientCnxnsPerHost"); }
    @Override public void reconfigure(InetSocketAddress address) { unavailable("reconfigure"); }
    @Override public void closeAll(ServerCnxn.DisconnectReason reason) { unavailable("closeAll"); }
    @Override public void resetAllConnectionStats() { unavailable("resetAllConnectionStats"); }
    @Override public int getNumAliveConnections() { return unavailable("getNumAliveConnections"); }
    @Override public Iterable<ServerCnxn> getConnections() { return unavailable("getConnections"); }
    @Override public Iterable<Map<String, Object>> getAllConnectionInfo(boolean isBrief) { return unavailable("getAllConnectionInfo"); }
}
