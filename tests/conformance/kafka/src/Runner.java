package harness;

import com.sun.management.OperatingSystemMXBean;
import java.lang.management.ManagementFactory;
import java.util.ArrayList;
import java.util.List;
import java.util.Queue;

/** Runs the selected tests of the lists that its arguments name, many at once. run.sh sets the properties. */
public final class Runner {
    private static final int JOBS = Integer.getInteger("harness.jobs");
    private static final int JOBS_MAX = Integer.getInteger("harness.jobs.max");
    /** Above this share of the machine's CPU time, more tests at once would only miss their timeouts. */
    private static final double LOAD_MAX = 0.8;
    private static final long TICK_MS = 250;

    public static void main(String[] lists) throws Exception {
        Console.install();
        Runtime.getRuntime().addShutdownHook(new Thread(Runner::stop));
        int status = 0;
        try {
            run(Plan.jobs(lists));
        } catch (Throwable error) {
            error.printStackTrace();
            status = 2;
        }
        stop();
        // Tests leave threads and thousands of shutdown hooks behind.
        Runtime.getRuntime().halt(status);
    }

    private static void run(Queue<Job> waiting) throws InterruptedException {
        var system = ManagementFactory.getPlatformMXBean(OperatingSystemMXBean.class);
        List<Job> running = new ArrayList<>();
        double load = 1;
        while (!waiting.isEmpty() || !running.isEmpty()) {
            // The mean of about a second: a new test needs that long to show its load.
            load += (system.getCpuLoad() - load) / 4;
            if (!waiting.isEmpty() && running.size() < (load < LOAD_MAX ? JOBS_MAX : JOBS)) {
                Job job = waiting.remove();
                running.add(job);
                job.start();
            }
            Thread.sleep(TICK_MS);
            running.forEach(Job::enforceTimeout);
            running.removeIf(Job::hasEnded);
        }
    }

    private static void stop() {
        // In this order, tests that lose their brokers get no result, and a resumed run repeats them.
        Results.close();
        Processes.killAll();
    }
}
