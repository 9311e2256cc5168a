package standin;

import java.io.*;
import org.apache.zookeeper.server.ZooKeeperServer;
import org.apache.zookeeper.server.admin.AdminServer;

/** Stands in for the AdminServer, which is a part of zkserver. */
public final class Admin implements AdminServer {
    private ZooKeeperServer server;

    @Override
    public void setZooKeeperServer(ZooKeeperServer server) {
        this.server = server;
    }

    /** Some tests set the properties of the AdminServer after their server has started. */
    @Override
    public void start() {
        if (server != null && server.getServerCnxnFactory() instanceof Port port) {
            try {
                port.restart();
            } catch (IOException error) {
                throw new UncheckedIOException(error);
            }
        }
    }

    @Override
    public void shutdown() {}
}
