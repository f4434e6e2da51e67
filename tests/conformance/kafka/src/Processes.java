package harness;

import java.io.IOException;
import java.nio.file.Path;
import java.util.List;
import java.util.Map;

/** Starts the program `milepost`, and leaves no process behind. */
final class Processes {
    private static boolean closed;

    static synchronized Process start(List<String> command, Map<String, String> flags, Path log) throws IOException {
        if (closed) {
            throw new IOException("the run has ended");
        }
        var builder = new ProcessBuilder(System.getProperty("harness.binary"));
        builder.command().addAll(command);
        flags.forEach((name, value) -> builder.command().add("--" + name + "=" + value));
        return builder.redirectErrorStream(true).redirectOutput(ProcessBuilder.Redirect.appendTo(log.toFile())).start();
    }

    static synchronized void killAll() {
        closed = true;
        ProcessHandle.current().children().forEach(ProcessHandle::destroyForcibly);
    }
}
