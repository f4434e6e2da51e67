package harness;

import java.io.IOException;
import java.io.OutputStream;
import java.io.PrintStream;
import java.util.function.Supplier;
import org.apache.kafka.common.utils.Exit;

/** Standard streams and the exit procedure, for each job. The tests of tools replace them, and can still overlap. */
public final class Console {
    static final PrintStream PROGRESS = System.out;
    private static final OutputStream DISCARD = OutputStream.nullOutputStream();

    private volatile OutputStream out = DISCARD;
    private volatile OutputStream err = DISCARD;
    private volatile Exit.Procedure exitProcedure;

    static void install() {
        Job.NONE.console.err = System.err;
        System.setOut(forwardTo(() -> current().out));
        System.setErr(forwardTo(() -> current().err));
    }

    /** A test ends its capture by setting the stream that it has found in System. */
    public static void setOut(PrintStream stream) {
        current().out = stream == System.out ? DISCARD : stream;
    }

    public static void setErr(PrintStream stream) {
        current().err = stream == System.err ? DISCARD : stream;
    }

    public static void setExitProcedure(Exit.Procedure procedure) {
        current().exitProcedure = procedure;
    }

    public static void exit(int status, String message) {
        Exit.Procedure procedure = current().exitProcedure;
        if (procedure == null) {
            throw new IllegalStateException("exit with status " + status + ": " + message);
        }
        procedure.execute(status, message);
    }

    private static Console current() {
        return Job.current().console;
    }

    private static PrintStream forwardTo(Supplier<OutputStream> target) {
        return new PrintStream(new OutputStream() {
            @Override
            public void write(int value) throws IOException {
                target.get().write(value);
            }

            @Override
            public void write(byte[] bytes, int offset, int length) throws IOException {
                target.get().write(bytes, offset, length);
            }
        });
    }
}
