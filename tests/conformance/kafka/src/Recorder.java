package harness;

import java.util.ArrayList;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import org.apache.kafka.common.utils.Utils;
import org.junit.platform.engine.TestExecutionResult;
import org.junit.platform.engine.UniqueId;
import org.junit.platform.launcher.TestExecutionListener;
import org.junit.platform.launcher.TestIdentifier;
import org.opentest4j.TestAbortedException;

/** Turns JUnit's events of one job into results. */
final class Recorder implements TestExecutionListener {
    /** Set for the running invocation. The test may catch or replace the errors that it gets. */
    volatile Throwable internalsCall;
    volatile Throwable timeout;
    volatile boolean hasFailures;

    private final Job job;
    private final Map<UniqueId, Plan.TestMethod> remaining = new LinkedHashMap<>();
    /** Stored together when the method ends, so that a method with any result is complete. */
    private final List<Result> invocations = new ArrayList<>();
    private Plan.TestMethod method;
    private volatile long startNanos;

    Recorder(Job job, List<Plan.TestMethod> methods) {
        this.job = job;
        methods.forEach(planned -> remaining.put(planned.id(), planned));
    }

    void restartClock() {
        startNanos = System.nanoTime();
    }

    double seconds() {
        return (System.nanoTime() - startNanos) / 1e9;
    }

    @Override
    public synchronized void executionStarted(TestIdentifier test) {
        method = remaining.getOrDefault(test.getUniqueIdObject(), method);
        restartClock();
    }

    @Override
    public void executionSkipped(TestIdentifier test, String reason) {
        executionStarted(test);
        executionFinished(test, TestExecutionResult.aborted(new TestAbortedException(reason)));
    }

    @Override
    public synchronized void executionFinished(TestIdentifier test, TestExecutionResult outcome) {
        // An interrupt must not reach the next test.
        Thread.interrupted();
        if (job.hasEnded()) {
            return;
        }
        Throwable error = outcome.getThrowable().orElse(null);
        if (remaining.containsKey(test.getUniqueIdObject())) {
            if (test.isTest() || error != null) {
                addInvocation("", "", error);
            }
            finishMethod();
        } else if (test.isTest()) {
            String number = test.getUniqueIdObject().getLastSegment().getValue();
            // Only a parameterized test has its arguments in the name: METHOD(TYPES).ARGUMENTS.
            String[] nameParts = test.getDisplayName().split("\\)\\.", 2);
            addInvocation(number, nameParts.length == 2 ? nameParts[1] : "", error);
        } else if (error != null) {
            failRemaining(error);
        }
    }

    /** For an error outside of the methods. If all have ended, the last one gets an additional result. */
    synchronized void failRemaining(Throwable error) {
        if (remaining.isEmpty()) {
            add("#teardown", "broken", "", error);
            finishMethod();
        }
        for (Plan.TestMethod next : List.copyOf(remaining.values())) {
            method = next;
            add("", "broken", "", error);
            finishMethod();
        }
    }

    private void addInvocation(String number, String arguments, Throwable error) {
        if (job.clusters.stream().anyMatch(Cluster::hasCrashedBroker)) {
            add(number, "broken", arguments, new AssertionError("a broker has exited by itself", error));
        } else if (internalsCall != null) {
            add(number, "internal", arguments, internalsCall);
        } else if (timeout != null) {
            add(number, "failed", arguments, timeout);
        } else if (error != null) {
            add(number, error instanceof TestAbortedException ? "skipped" : "failed", arguments, error);
        } else {
            add(number, "passed", arguments, null);
        }
        job.clusters.stream().filter(Cluster::isClosed).forEach(Cluster::discard);
        restartClock();
        internalsCall = null;
        timeout = null;
    }

    private void add(String number, String status, String arguments, Throwable error) {
        List<String> notes = job.clusters.stream().flatMap(cluster -> cluster.notes.stream()).distinct().toList();
        var result = new Result(method.name() + number, status, seconds(), error, notes, arguments);
        invocations.add(result);
        Console.PROGRESS.printf("%-8s %3.0f s  %s%n", status, result.seconds(), result.test());
        if (error != null) {
            hasFailures = true;
            Results.append(job.log, result.test() + ": " + Utils.stackTrace(error));
        }
    }

    private void finishMethod() {
        Results.store(method.list(), invocations);
        invocations.clear();
        remaining.remove(method.id());
    }
}
