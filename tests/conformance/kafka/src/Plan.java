package harness;

import java.io.IOException;
import java.nio.file.FileSystems;
import java.nio.file.Files;
import java.nio.file.Path;
import java.nio.file.PathMatcher;
import java.util.ArrayDeque;
import java.util.ArrayList;
import java.util.Comparator;
import java.util.HashSet;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.Queue;
import java.util.Set;
import java.util.TreeMap;
import java.util.stream.Collectors;
import java.util.stream.Stream;
import org.junit.platform.engine.UniqueId;
import org.junit.platform.engine.discovery.DiscoverySelectors;
import org.junit.platform.engine.support.descriptor.MethodSource;
import org.junit.platform.launcher.TestIdentifier;
import org.junit.platform.launcher.TestPlan;
import org.junit.platform.launcher.core.LauncherDiscoveryRequestBuilder;
import org.junit.platform.launcher.core.LauncherFactory;

/** Finds the tests of the lists, selects those to run, and divides them into jobs. */
final class Plan {
    /** These tests count calls in static fields. */
    private static final String STATIC_STATE = ".*(Intercept|ClusterResourceListener).*";
    private static final List<PathMatcher> PATTERNS = Stream.of(System.getProperty("harness.patterns").split("\\s+"))
        .map(pattern -> FileSystems.getDefault().getPathMatcher("glob:" + pattern))
        .toList();

    /** A test method, with any number of invocations. Its name is CLASS.METHOD. */
    record TestMethod(String list, String name, UniqueId id) {}

    /** Also removes the earlier results of the selected tests. */
    static Queue<Job> jobs(String[] lists) throws IOException {
        Map<String, List<TestMethod>> byJob = new LinkedHashMap<>();
        for (String list : lists) {
            List<TestMethod> methods = discover(list);
            Set<String> finished = Boolean.getBoolean("harness.resume") ? Results.finishedMethods(list) : Set.of();
            Set<String> kept = new HashSet<>();
            for (TestMethod method : methods) {
                if (matches(method) && !finished.contains(method.name())) {
                    byJob.computeIfAbsent(jobName(method), name -> new ArrayList<>()).add(method);
                } else {
                    kept.add(method.name());
                }
            }
            Results.prepare(list, methods.stream().map(TestMethod::name).toList(), kept);
        }
        // Long jobs start first, so that none runs alone at the end. The hash mixes busy classes with idle ones.
        Comparator<String> longestFirst = Comparator.comparing(name -> -byJob.get(name).size());
        return byJob.keySet().stream()
            .sorted(longestFirst.thenComparing(String::hashCode))
            .map(name -> new Job(name, byJob.get(name)))
            .collect(Collectors.toCollection(ArrayDeque::new));
    }

    private static boolean matches(TestMethod method) {
        return PATTERNS.stream().anyMatch(pattern -> pattern.matches(Path.of(method.name())));
    }

    /** Tests that must not overlap get the same name. */
    private static String jobName(TestMethod method) {
        if (method.list().equals("streams")) {
            // Each of these classes has one static cluster.
            return method.name().split("\\.")[0];
        }
        return method.name().matches(STATIC_STATE) ? "static-state" : method.name();
    }

    private static List<TestMethod> discover(String list) throws IOException {
        var request = LauncherDiscoveryRequestBuilder.request();
        for (String className : Files.readAllLines(Path.of(System.getProperty("harness.lists"), list))) {
            request.selectors(DiscoverySelectors.selectClass(className));
        }
        TestPlan plan = LauncherFactory.create().discover(request.build());
        Map<String, TestMethod> methods = new TreeMap<>();
        for (TestIdentifier engine : plan.getRoots()) {
            for (TestIdentifier test : plan.getDescendants(engine)) {
                if (test.getSource().orElse(null) instanceof MethodSource source) {
                    String name = source.getJavaClass().getSimpleName() + "." + source.getMethodName();
                    if (methods.put(name, new TestMethod(list, name, test.getUniqueIdObject())) != null) {
                        throw new IllegalStateException("two tests have the name " + name);
                    }
                }
            }
        }
        return List.copyOf(methods.values());
    }
}
