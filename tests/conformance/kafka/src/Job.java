package harness;

import java.nio.file.Path;
import java.util.List;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.ForkJoinWorkerThread;
import java.util.concurrent.TimeoutException;
import java.util.concurrent.locks.LockSupport;
import org.junit.platform.engine.discovery.DiscoverySelectors;
import org.junit.platform.launcher.core.LauncherDiscoveryRequestBuilder;
import org.junit.platform.launcher.core.LauncherFactory;

/** Tests that run one after the other in a thread, and the state that they would otherwise share with other jobs. */
public final class Job {
    private static final long SECONDS_MAX = Long.getLong("harness.seconds.max");
    /** Time for an interrupted test to close its clients. */
    private static final long GRACE_SECONDS = 90;
    /** The job of threads that belong to no test. */
    static final Job NONE = new Job("none", List.of());
    private static final ThreadLocal<Job> CURRENT = new InheritableThreadLocal<>() {
        @Override
        protected Job childValue(Job parent) {
            return current();
        }
    };

    final Path log;
    final Console console = new Console();
    final List<Cluster> clusters = new CopyOnWriteArrayList<>();
    final Recorder recorder;
    private final List<Plan.TestMethod> methods;
    private final Thread thread;
    private volatile boolean ended;

    Job(String name, List<Plan.TestMethod> methods) {
        this.methods = methods;
        log = Results.LOGS.resolve(name + ".log");
        recorder = new Recorder(this, methods);
        thread = new Thread(this::run, name);
    }

    static Job current() {
        boolean isSharedThread = Thread.currentThread() instanceof ForkJoinWorkerThread;
        return isSharedThread || CURRENT.get() == null ? NONE : CURRENT.get();
    }

    /** A client that a test has not closed would try to connect for the rest of the run. */
    public static void parkIfEnded() {
        while (current().ended) {
            Thread.interrupted();
            LockSupport.park();
        }
    }

    public static void closeClusters() {
        current().clusters.forEach(Cluster::close);
    }

    void start() {
        log.toFile().delete();
        recorder.restartClock();
        thread.start();
    }

    boolean hasEnded() {
        return ended;
    }

    void enforceTimeout() {
        if (recorder.seconds() > SECONDS_MAX + GRACE_SECONDS) {
            recorder.failRemaining(timeout());
            end();
        } else if (recorder.seconds() > SECONDS_MAX && recorder.timeout == null) {
            recorder.timeout = timeout();
            thread.interrupt();
        }
    }

    private Throwable timeout() {
        var error = new TimeoutException("the test has not ended after " + SECONDS_MAX + " s");
        error.setStackTrace(thread.getStackTrace());
        return error;
    }

    private void run() {
        CURRENT.set(this);
        try {
            var request = LauncherDiscoveryRequestBuilder.request();
            methods.forEach(method -> request.selectors(DiscoverySelectors.selectUniqueId(method.id())));
            LauncherFactory.create().execute(request.build(), recorder);
        } catch (Throwable error) {
            recorder.failRemaining(error);
        } finally {
            end();
        }
    }

    private void end() {
        // Kafka's harnesses do not close a cluster whose setup has failed.
        clusters.forEach(Cluster::discard);
        if (!recorder.hasFailures) {
            log.toFile().delete();
        }
        ended = true;
    }
}
