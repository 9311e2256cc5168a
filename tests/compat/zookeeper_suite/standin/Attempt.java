package standin;

import java.io.*;
import java.util.*;
import java.util.concurrent.*;
import org.junit.jupiter.api.extension.*;
import org.junit.platform.engine.TestExecutionResult;

/** The run of one variant of a test. */
public final class Attempt {
    /** In place of the tests' own limits, which a busy machine exceeds. */
    private static final long LIMIT_MS = 300_000;
    private static final Timer TIMER = new Timer(true);
    static volatile Attempt current = new Attempt();

    final Set<String> notes = new ConcurrentSkipListSet<>();
    private final Thread thread = Thread.currentThread();
    private final long startMs = System.currentTimeMillis();
    private final TimerTask watchdog = new TimerTask() {
        @Override
        public void run() {
            notes.add("the test has run for " + LIMIT_MS + " ms");
            thread.interrupt();
        }
    };
    /** The reason for which the harness has ended the test. It replaces the test's own result. */
    private Error ending;
    private boolean isCleaningUp;

    Attempt() {
        TIMER.schedule(watchdog, LIMIT_MS, 10_000);
    }

    public static void needsInternals(String part) {
        current.end("internals: " + part);
    }

    /** Returns whether to skip a check of a four-letter word. */
    public static boolean tolerates(Object[] arguments) {
        boolean isOfJava = Arrays.asList(arguments).contains("java.version");
        if (isOfJava) {
            current.notes.add("tolerated java.version");
        }
        return isOfJava;
    }

    /** Ends the test from any thread. Does nothing after the test's method, so that it cannot hide a failure. */
    synchronized void end(String reason) {
        if (isCleaningUp) {
            return;
        }
        if (ending == null) {
            ending = new Error(reason);
            if (thread != Thread.currentThread()) {
                thread.interrupt();
            }
        }
        throw ending;
    }

    private synchronized void beginCleanUp() {
        isCleaningUp = true;
        Thread.interrupted();
    }

    Map<String, Object> finish(TestExecutionResult result) {
        beginCleanUp();
        watchdog.cancel();
        Throwable error = ending == null ? result.getThrowable().orElse(null) : ending;
        StringWriter trace = new StringWriter();
        if (error != null) {
            error.printStackTrace(new PrintWriter(trace));
        }
        return Map.of(
            "status", ending == null ? result.getStatus().name() : "FAILED",
            "trace", trace.toString().replaceAll("\tat (org\\.junit|java\\.base).*\n", ""),
            "notes", List.copyOf(notes),
            "ms", System.currentTimeMillis() - startMs);
    }

    /** Notices the end of a test's method, or the failure of its preparation. */
    public static final class Ends implements AfterTestExecutionCallback, LifecycleMethodExecutionExceptionHandler {
        @Override
        public void afterTestExecution(ExtensionContext context) {
            current.beginCleanUp();
        }

        @Override
        public void handleBeforeEachMethodExecutionException(ExtensionContext context, Throwable error) throws Throwable {
            current.beginCleanUp();
            throw error;
        }
    }
}
