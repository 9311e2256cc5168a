package standin;

import com.fasterxml.jackson.databind.ObjectMapper;
import java.io.*;
import java.nio.file.*;
import java.util.*;
import org.junit.platform.engine.*;
import org.junit.platform.engine.discovery.DiscoverySelectors;
import org.junit.platform.engine.support.descriptor.MethodSource;
import org.junit.platform.launcher.*;
import org.junit.platform.launcher.core.*;

/**
 * Run LOGS: reads one line `CLASS METHOD...`, and writes a line of JSON for each method.
 * ZooKeeper's tests leave static state behind, so a JVM runs only one class.
 */
public final class Run implements TestExecutionListener {
    private static final PrintStream RESULTS = System.out;
    private final String className;
    private final Path logs;
    /** The results of the variants of each method that is not reported yet. */
    private final Map<String, List<Map<String, Object>>> pending = new LinkedHashMap<>();
    /** Number of the servers that the class has started for all its tests. */
    private int sharedCount;

    private Run(Path logs, String className, List<String> methods) {
        this.logs = logs;
        this.className = className;
        methods.forEach(each -> pending.put(each, new ArrayList<>()));
    }

    public static void main(String[] args) throws IOException {
        List<String> words = List.of(new BufferedReader(new InputStreamReader(System.in)).readLine().split(" "));
        List<String> methods = words.subList(1, words.size());
        System.setIn(InputStream.nullInputStream());
        Run run = new Run(Path.of(args[0]), words.get(0), methods);
        run.logTo("class");
        PostDiscoveryFilter isWanted = each -> FilterResult.includedIf(
            !(each.getSource().orElse(null) instanceof MethodSource source) || methods.contains(source.getMethodName()));
        try {
            var request = LauncherDiscoveryRequestBuilder.request().selectors(DiscoverySelectors.selectClass(run.className));
            LauncherFactory.create().execute(request.filters(isWanted).build(), run);
            throw new IllegalStateException("JUnit has not run the method");
        } catch (RuntimeException | LinkageError error) {
            run.reportRest(TestExecutionResult.failed(error));
        }
        RESULTS.println("spent");
        Runtime.getRuntime().halt(0);
    }

    @Override
    public void executionStarted(TestIdentifier test) {
        if (test.isTest()) {
            Attempt.current.finish(TestExecutionResult.successful());
            Attempt.current = new Attempt();
            sharedCount = Server.STARTED.size();
            logTo(methodOf(test));
        }
    }

    @Override
    public void executionSkipped(TestIdentifier test, String reason) {
        TestExecutionResult skipped = TestExecutionResult.aborted(null);
        if (methodOf(test) == null) {
            reportRest(skipped);
        } else {
            pending.get(methodOf(test)).add(new Attempt().finish(skipped));
            report(methodOf(test));
        }
    }

    @Override
    public void executionFinished(TestIdentifier test, TestExecutionResult result) {
        String method = methodOf(test);
        boolean hasError = result.getThrowable().isPresent();
        if (method == null) {
            if (hasError) {
                reportRest(result);
            }
            return;
        }
        if (test.isTest()) {
            endServers();
        }
        if (test.isTest() || hasError) {
            pending.get(method).add(Attempt.current.finish(result));
        }
        if (!test.getUniqueId().contains("test-template-invocation")) {
            report(method);
        }
    }

    private void endServers() {
        List<Server> servers = List.copyOf(Server.STARTED);
        boolean hasShared = servers.subList(0, sharedCount).stream().anyMatch(Server::isAlive);
        if (servers.size() == sharedCount && !hasShared && !Boolean.getBoolean("standin.apache")) {
            Attempt.current.notes.add("no server");
        }
        servers.subList(sharedCount, servers.size()).forEach(Server::kill);
    }

    private void reportRest(TestExecutionResult result) {
        for (String method : List.copyOf(pending.keySet())) {
            pending.get(method).add(Attempt.current.finish(result));
            report(method);
        }
    }

    private void report(String method) {
        try {
            var result = Map.of("test", className + "." + method, "variants", pending.remove(method));
            RESULTS.println(new ObjectMapper().writeValueAsString(result));
        } catch (IOException error) {
            throw new UncheckedIOException(error);
        }
    }

    private void logTo(String name) {
        try {
            Server.logs = Files.createDirectories(logs.resolve(className).resolve(name));
            PrintStream log = new PrintStream(new FileOutputStream(Server.logs.resolve("test.log").toFile()), true);
            System.setOut(log);
            System.setErr(log);
        } catch (IOException error) {
            throw new UncheckedIOException(error);
        }
    }

    /** Returns null for a class. */
    private static String methodOf(TestIdentifier test) {
        return test.getSource().orElse(null) instanceof MethodSource source ? source.getMethodName() : null;
    }
}
