package standin;

import java.lang.reflect.*;
import java.util.*;
import java.util.concurrent.ConcurrentSkipListSet;

/** Creates objects that answer through a {@link Fake}, and collects the notes of the current test. */
public class Fakes {
    public static final Object REAL = new Object(), UNKNOWN = new Object();
    /** What the current test has asked for in vain. It may have swallowed the error. */
    public static final Set<String> notes = new ConcurrentSkipListSet<>();

    public static Object ask(Fake fake, String type, String method, Object[] args) throws Exception {
        Object answer = switch (method) {
            case "toString" -> type;
            case "hashCode" -> System.identityHashCode(fake);
            default -> fake.call(method, args);
        };
        if (answer == UNKNOWN) throw stop("internals: " + type + "." + method);
        return answer;
    }

    public static void missing(String feature) {
        throw stop("missing: " + feature);
    }

    /** Other words in a message, or another order or heartbeat interval in a response, must not hide the later assertions. The test is then no pass. */
    public static boolean tolerates(Object expected, Object actual) {
        if (("" + actual).contains("does not support STREAMS_GROUP_")) missing("streams groups");
        String message = "errorMessage=(null|'.*?')(?=, \\w+=|\\))";
        String left = ("" + expected).replaceAll(message, ""), right = ("" + actual).replaceAll(message, "");
        boolean isSentence = expected instanceof String && actual instanceof String && left.matches("[A-Z]\\S*( \\S+){2,}");
        String kind = isSentence || left.equals(right) ? "words" : left.matches(".*(Response|Group\\().*") && parts(left).equals(parts(right)) ? "order" : null;
        String interval = "heartbeatIntervalMs=\\d+";
        if (kind == null && left.replaceAll(interval, "").equals(right.replaceAll(interval, ""))) kind = "interval";
        if (kind != null) notes.add("tolerated " + kind + ": " + String.format("%.300s <> %.300s", expected, actual));
        return kind != null;
    }

    /** The same for an `assertTrue` whose own text says that it compares a message. */
    public static boolean isAboutWords(Object explanation) {
        boolean found = ("" + explanation).matches("(?is)((un)?expected|wrong|incorrect) (error |exception )?message.*");
        if (found) notes.add(String.format("tolerated words: %.600s", explanation));
        return found;
    }

    private static List<String> parts(String text) {
        return Arrays.stream(text.split("[()\\[\\]]+(, )?")).sorted().toList();
    }

    static Error stop(String note) {
        notes.add(note);
        return new Error(note);
    }

    static <T> T of(Class<T> type, Fake fake) throws Exception {
        if (type.isInterface())
            return type.cast(Proxy.newProxyInstance(type.getClassLoader(), new Class<?>[] {type},
                (self, method, args) -> ask(fake, type.getSimpleName(), method.getName(), args)));
        Field unsafe = sun.misc.Unsafe.class.getDeclaredField("theUnsafe");
        unsafe.setAccessible(true);
        return attach(type.cast(((sun.misc.Unsafe) unsafe.get(null)).allocateInstance(type)), fake);
    }

    static <T> T of(Class<T> type, String method, Object answer) throws Exception {
        return of(type, (name, args) -> name.equals(method) ? answer : UNKNOWN);
    }

    static <T> T attach(T object, Fake fake) throws Exception {
        object.getClass().getField("fake").set(object, fake);
        return object;
    }

    static Object forward(Object target, String name, Object[] args) throws Exception {
        for (Method method : target.getClass().getMethods())
            if (method.getName().equals(name) && method.getParameterCount() == args.length)
                try {
                    return method.invoke(target, args);
                } catch (IllegalArgumentException anotherOverload) { }
        return UNKNOWN;
    }
}
