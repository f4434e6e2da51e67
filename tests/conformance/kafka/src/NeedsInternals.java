package harness;

/** Ends a test with the result `internal`. It is an Error, because Kafka's waits retry after exceptions. */
public final class NeedsInternals extends Error {
    public NeedsInternals(String what) {
        super(what);
        Job.current().recorder.internalsCall = this;
    }
}
