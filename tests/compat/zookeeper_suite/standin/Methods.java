package standin;

import java.io.PrintStream;
import java.util.*;
import javassist.*;
import javassist.expr.*;

/** Methods FILE JAR: writes CLASS.METHOD of each test from which a call that starts a server is reachable. */
public final class Methods {
    private static final String STARTS = "\\w*ServerCnxnFactory\\.startup|\\w*QuorumPeer\\w*\\.start"
        + "|\\w*Main\\w*\\.(initializeAndRun|runFromConfig)|(QuorumPeer|ZooKeeperServer)Main\\.main"
        + "|(ZooKeeperServerEmbedded|ControllerService)\\.start";
    private static final String IS_TEST = "(?s).*(\\.Test\\b|\\.ParameterizedTest|\\$Test\\w*Fips).*";
    private static final String IS_SET_UP = "(?s).*junit[.\\w]*\\.Before.*";
    private static Set<String> testClasses;

    public static void main(String[] args) throws Exception {
        testClasses = Patch.classesIn(args[1]);
        try (PrintStream out = new PrintStream(args[0])) {
            for (String name : testClasses) {
                CtClass type = ClassPool.getDefault().get(name);
                if (name.matches("[^$]+Test") && !Modifier.isAbstract(type.getModifiers())) {
                    testsOf(type).forEach(method -> out.println(name + "." + method));
                }
            }
        }
    }

    private static Set<String> testsOf(CtClass type) throws Exception {
        Map<String, CtMethod> methods = new HashMap<>();
        for (CtClass each = type; isOfTests(each); each = superclassOf(each)) {
            for (CtMethod method : each.getDeclaredMethods()) {
                methods.putIfAbsent(method.getName() + method.getSignature(), method);
            }
        }
        boolean startsInSetUp = false;
        for (CtMethod method : methods.values()) {
            startsInSetUp |= annotationsOf(method).matches(IS_SET_UP) && new Search(type).startsServer(method);
        }
        Set<String> tests = new TreeSet<>();
        for (CtMethod method : methods.values()) {
            if (annotationsOf(method).matches(IS_TEST) && (startsInSetUp || new Search(type).startsServer(method))) {
                tests.add(method.getName());
            }
        }
        return tests;
    }

    private static String annotationsOf(CtMethod method) {
        return String.valueOf(method.getMethodInfo2().getAttribute("RuntimeVisibleAnnotations"));
    }

    private static boolean isOfTests(CtClass type) {
        return type != null && testClasses.contains(type.getName());
    }

    private static CtClass superclassOf(CtClass type) {
        return ClassPool.getDefault().getOrNull(type.getClassFile2().getSuperclass());
    }

    /** Follows calls, lambdas and threads through the classes of the tests. */
    private static final class Search extends ExprEditor {
        private final CtClass test;
        private final Set<String> seen = new HashSet<>();
        private final Deque<CtBehavior> due = new ArrayDeque<>();
        private boolean isFound;

        Search(CtClass test) {
            this.test = test;
        }

        boolean startsServer(CtMethod first) throws CannotCompileException {
            due.add(first);
            while (!due.isEmpty() && !isFound) {
                CtBehavior next = due.pop();
                if (seen.add(next.getLongName())) {
                    next.instrument(this);
                    follow(next.getDeclaringClass(), "lambda\\$" + next.getName().replace("$", "\\$") + "\\$\\d+");
                }
            }
            return isFound;
        }

        @Override
        public void edit(MethodCall call) {
            isFound |= Patch.shortName(call.getClassName(), call.getMethodName()).matches(STARTS);
            CtClass owner = ClassPool.getDefault().getOrNull(call.getClassName());
            String name = call.getMethodName().replace("$", "\\$");
            follow(owner, name);
            if (isOfTests(owner) && test.subclassOf(owner)) {
                follow(test, name);
            }
        }

        @Override
        public void edit(NewExpr creation) {
            CtClass type = ClassPool.getDefault().getOrNull(creation.getClassName());
            if (isOfTests(type)) {
                due.addAll(List.of(type.getDeclaredConstructors()));
                follow(type, "run|call");
            }
        }

        private void follow(CtClass type, String pattern) {
            for (CtClass each = type; isOfTests(each); each = superclassOf(each)) {
                for (CtMethod method : each.getDeclaredMethods()) {
                    if (method.getName().matches(pattern)) {
                        due.add(method);
                    }
                }
            }
        }
    }
}
