package harness;

import java.io.IOException;
import java.util.concurrent.Callable;
import java.util.concurrent.TimeUnit;

/** Polls a condition. */
final class Wait {
    private static final long SECONDS_MAX = 60;
    private static final long PAUSE_MS_MAX = 200;

    /** An IOException counts as "not yet": the broker may be starting. */
    static void until(String description, Callable<Boolean> condition) throws Exception {
        long deadline = System.nanoTime() + TimeUnit.SECONDS.toNanos(SECONDS_MAX);
        IOException lastError = null;
        for (long pauseMs = 25; System.nanoTime() < deadline; pauseMs = Math.min(2 * pauseMs, PAUSE_MS_MAX)) {
            try {
                if (condition.call()) {
                    return;
                }
            } catch (IOException error) {
                lastError = error;
            }
            Thread.sleep(pauseMs);
        }
        throw new AssertionError("not true after " + SECONDS_MAX + " s: " + description, lastError);
    }
}
