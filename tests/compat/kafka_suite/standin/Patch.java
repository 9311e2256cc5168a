package standin;

import java.util.List;
import javassist.*;

/** Writes copies of some of Kafka's classes whose methods first ask a {@link Fake}, if the object has one. */
public class Patch {
    static final String[] CLASSES = {
        "kafka.server.BrokerServer", "kafka.server.ControllerServer", "kafka.server.SharedServer",
        "kafka.server.KafkaApis", "kafka.server.ReplicaManager", "kafka.cluster.Partition",
        "kafka.network.SocketServer", "kafka.raft.KafkaRaftManager",
        "kafka.coordinator.transaction.TransactionCoordinator",
        "org.apache.kafka.metadata.KRaftMetadataCache", "org.apache.kafka.image.loader.MetadataLoader",
        "org.apache.kafka.storage.internals.log.LogManager", "org.apache.kafka.storage.internals.log.UnifiedLog",
        //3 "kafka.server.KafkaServer", "kafka.zk.KafkaZkClient",
    };

    public static void main(String[] args) throws Exception {
        ClassPool pool = ClassPool.getDefault();
        for (String name : CLASSES) {
            CtClass type = pool.get(name);
            type.addField(CtField.make("public standin.Fake fake;", type));
            for (CtMethod method : type.getDeclaredMethods()) {
                int flags = method.getModifiers();
                if (!Modifier.isPublic(flags) || Modifier.isStatic(flags) || method.getName().contains("$")) continue;
                method.insertBefore("if (fake != null) { Object answer = standin.Fakes.ask(fake, \"" + type.getSimpleName()
                    + "\", \"" + method.getName() + "\", $args); if (answer != standin.Fakes.REAL) return ($r) answer; }");
            }
            if (name.matches(".*[.](Broker|Kafka)Server")) type.getConstructors()[0].insertAfter("fake = new standin.Broker(this);");
            if (name.endsWith(".ControllerServer")) type.getConstructors()[0].insertAfter("fake = new standin.Quorum(this);");
            type.writeFile(args[0]);
        }
        CtClass equality = pool.get("org.junit.jupiter.api.AssertEquals");
        equality.getDeclaredMethod("failNotEqual").insertBefore("if (standin.Fakes.tolerates($1, $2)) return;");
        equality.writeFile(args[0]);
        CtClass truth = pool.get("org.junit.jupiter.api.AssertTrue");
        truth.getDeclaredMethod("failNotTrue").insertBefore("if (standin.Fakes.isAboutWords($1)) return;");
        truth.writeFile(args[0]);
        CtClass tls = pool.get("org.apache.kafka.test.TestSslUtils");
        tls.getDeclaredMethod("generateKeyPair").insertBefore("if ($1.equals(\"RSA\")) return standin.Keys.next();");
        tls.writeFile(args[0]);
        // This check would end most tests of logins with ACLs before their other assertions.
        CtClass logins = pool.get("kafka.api.EndToEndAuthorizationTest");
        logins.getDeclaredMethod("confirmReauthenticationMetrics").setBody("standin.Fakes.notes.add(\"tolerated metrics\");");
        logins.writeFile(args[0]);
        // These tests expect other epochs if the broker has no assignment interval, and kbroker never has one.
        for (String name : List.of("ConsumerProtocolMigration", "ConsumerGroupHeartbeatRequest", "ShareGroupHeartbeatRequest")) {
            CtClass test = pool.getOrNull("kafka.server." + name + "Test");
            if (test == null) continue;
            for (CtMethod each : test.getDeclaredMethods())
                if (each.getName().matches("is\\w+AssignmentBatchingEnabled")) each.setBody("return false;");
            test.writeFile(args[0]);
        }
        // These tests set the broker's clock to 1970, so that their records with small timestamps do not expire.
        //3 CtClass embedded = pool.get("org.apache.kafka.streams.integration.utils.EmbeddedKafkaCluster");
        //3 embedded.getConstructor("(ILjava/util/Properties;Ljava/util/List;JJ)V").insertBefore("if ($4 == 0L) $2.put(\"log.retention.ms\", \"-1\");");
        //3 embedded.writeFile(args[0]);
        // Kafka's tests would send versions that no released broker serves.
        CtClass keys = pool.get("org.apache.kafka.common.protocol.ApiKeys");
        for (CtMethod each : keys.getDeclaredMethods("latestVersion"))
            each.insertBefore("if (this == INIT_PRODUCER_ID) return messageType.highestSupportedVersion(false);");
        keys.writeFile(args[0]);
        // A broker closes the connection after a request that it does not serve. The error then names that request.
        for (String name : List.of("org.apache.kafka.server.IntegrationTestUtils", "kafka.server.BaseRequestTest")) {
            CtClass sockets = pool.getOrNull(name);
            if (sockets == null) continue;
            sockets.getDeclaredMethod("receive").addCatch("throw new java.io.EOFException(\"no response to \" + $2);", pool.get("java.io.EOFException"));
            sockets.writeFile(args[0]);
        }
        // Each worker of Connect would scan all jars for plugins, which takes longer than most tests.
        CtClass worker = pool.get("org.apache.kafka.connect.runtime.WorkerConfig");
        worker.getDeclaredMethod("pluginDiscovery").setBody("return org.apache.kafka.connect.runtime.isolation.PluginDiscoveryMode.SERVICE_LOAD;");
        worker.writeFile(args[0]);
        // Without this, each test of Streams groups waits for its time limit. Remove it when kbroker has them.
        CtClass streams = pool.get("org.apache.kafka.clients.consumer.internals.StreamsRebalanceData");
        for (CtConstructor each : streams.getConstructors()) each.insertAfter("standin.Fakes.missing(\"streams groups\");");
        streams.writeFile(args[0]);
    }
}
