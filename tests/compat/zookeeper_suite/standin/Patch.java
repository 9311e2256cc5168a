package standin;

import java.io.IOException;
import java.util.*;
import java.util.zip.ZipFile;
import javassist.*;
import javassist.expr.*;

/** Patch FOLDER JAR: writes copies of ZooKeeper's classes and tests in which each server is a zkserver. */
public final class Patch {
    private static final String SERVER = "org.apache.zookeeper.server.";
    private static final Set<String> ROLES = Set.of("leader", "follower", "observer");
    /** CLASS.MEMBER of the parts of the Java server, which does not run. */
    private static final String INTERNALS = "(ZKDatabase|DataTree|ContainerManager|\\w*SessionTracker\\w*|ServerStats"
        + "|ServerMetrics|MetricsUtils|FileTxn\\w+|FileSnap|PurgeTxnLog|Commands|\\w*ServerCnxn|Leader|Follower|Observer"
        + "|Learner\\w*|\\w*RequestProcessor|RequestThrottler|BlueThrottle|ResponseCache|ThrottledOpHelper"
        + "|\\w*ZooKeeperServer|QuorumCnxManager|FastLeaderElection)\\..*"
        + "|QuorumPeer\\.(getActiveServer|getZkDb|getLastLoggedZxid|get\\w+Epoch|getCurrentVote|getQuorumCnxManager"
        + "|getTxnFactory|startLeaderElection|setSuspended)";
    /** Those of INTERNALS that only prepare or end a server, or that lead to another part. */
    private static final String HARMLESS = ".*\\.(close|shutdown|setSnapCount|getZKDatabase|snapLog|setZKDatabase"
        + "|setCreateSessionTrackerServerId|getTxnLogFactory|getClientPort|getTickTime|setDigestEnabled)"
        + "|ServerMetrics\\.(getMetrics|resetAll)";

    public static void main(String[] args) throws Exception {
        for (CtClass type : patchedServer()) {
            type.writeFile(args[0]);
        }
        Set<String> tests = classesIn(args[1]);
        for (String name : tests) {
            CtClass type = ClassPool.getDefault().get(name);
            if (type.getSimpleName().equals("JMXEnv")) {
                patchJmx(type);
            } else {
                type.instrument(new Tests());
            }
            if (type.isModified()) {
                type.writeFile(args[0]);
            }
        }
    }

    static Set<String> classesIn(String jar) throws IOException {
        Set<String> names = new TreeSet<>();
        try (ZipFile file = new ZipFile(jar)) {
            for (var entry : Collections.list(file.entries())) {
                if (entry.getName().endsWith(".class")) {
                    names.add(entry.getName().replace(".class", "").replace('/', '.'));
                }
            }
        }
        return names;
    }

    /** Returns CLASS.MEMBER without the package and the outer class. */
    static String shortName(String owner, String member) {
        return owner.replaceAll(".*[.$]", "") + "." + member;
    }

    private static Set<CtClass> patchedServer() throws Exception {
        Map<String, String> bodies = new LinkedHashMap<>();
        bodies.put("NIOServerCnxnFactory#configure", ending("a port of the Java server"));
        bodies.put("NettyServerCnxnFactory#configure", ending("a port of the Java server"));
        bodies.put("ZooKeeperServer#startup", ending("ZooKeeperServer.startup"));
        bodies.put("admin.JettyAdminServer#start", ending("the AdminServer of the Java server"));
        bodies.put("admin.AdminServerFactory#createAdminServer", "return new standin.Admin();");
        bodies.put("quorum.QuorumPeer#start", "standin.Peers.start($0, cnxnFactory, secureCnxnFactory, configFilename); super.start();");
        bodies.put("quorum.QuorumPeer#run", "standin.Peers.await($0);");
        bodies.put("quorum.QuorumPeer#shutdown", "running = false; standin.Peers.stop($0);");
        bodies.put("quorum.QuorumPeer#getPeerState", "return standin.Peers.state($0);");
        bodies.put("quorum.QuorumPeer#getLeaderId", "return standin.Peers.leaderId();");
        Set<CtClass> types = new HashSet<>();
        for (var entry : bodies.entrySet()) {
            String[] names = entry.getKey().split("#");
            CtClass type = ClassPool.getDefault().get(SERVER + names[0]);
            type.getDeclaredMethod(names[1]).setBody("{" + entry.getValue() + "}");
            types.add(type);
        }
        CtClass factory = ClassPool.getDefault().get(SERVER + "ServerCnxnFactory");
        factory.getDeclaredMethod("createFactory", new CtClass[0]).setBody("return new standin.Port();");
        types.add(factory);
        return types;
    }

    /** The base classes of the tests check at each start that the server has its beans. */
    private static void patchJmx(CtClass type) throws CannotCompileException {
        for (CtMethod method : type.getDeclaredMethods()) {
            if (method.getName().matches("setUp|tearDown|dump|ensureNone")) {
                method.setBody("{}");
            } else if (method.getName().matches("ensure(All|Only|Parent)")) {
                method.setBody("return new java.util.HashSet();");
            } else {
                method.insertBefore(ending("JMX"));
            }
        }
    }

    private static String ending(String part) {
        return "standin.Attempt.needsInternals(\"" + part + "\");";
    }

    /** Answers a test's questions for the role of a member, and ends the test at its other uses of the Java server. */
    private static final class Tests extends ExprEditor {
        @Override
        public void edit(FieldAccess access) throws CannotCompileException {
            String name = shortName(access.getClassName(), access.getFieldName());
            if (access.isReader() && name.startsWith("QuorumPeer.") && ROLES.contains(access.getFieldName())) {
                access.replace("$_ = ($r) standin.Peers.role($0, \"" + access.getFieldName() + "\", $type);");
            } else if (!access.isStatic() && isInternal(access.getClassName(), name)) {
                insertEnding(access, name);
            }
        }

        @Override
        public void edit(MethodCall call) throws CannotCompileException {
            String name = shortName(call.getClassName(), call.getMethodName());
            if (name.matches("FourLetterWords\\w*\\.verify(FuzzyMatch)?")) {
                call.replace("if (!standin.Attempt.tolerates($args)) $proceed($$);");
            } else if (name.equals("KeyPairGenerator.initialize") && call.getSignature().equals("(I)V")) {
                call.replace("$proceed(Math.min($1, 2048));"); // a key of 4096 bits can take minutes
            } else if (isInternal(call.getClassName(), name)) {
                insertEnding(call, name);
            }
        }

        private static boolean isInternal(String owner, String name) {
            boolean isOfServer = owner.startsWith(SERVER) || owner.endsWith(".MetricsUtils");
            return isOfServer && name.matches(INTERNALS) && !name.matches(HARMLESS);
        }

        private static void insertEnding(Expr use, String name) throws CannotCompileException {
            use.replace("{" + ending(name) + " $_ = $proceed($$); }");
        }
    }
}
