package harness;

import java.util.List;
import java.util.Locale;
import java.util.Objects;
import java.util.stream.Collectors;
import java.util.stream.Stream;

/** The result of one invocation. The error is null if it has passed. */
record Result(String test, String status, double seconds, Throwable error, List<String> notes, String arguments) {
    private static final int FIELD_CHARS_MAX = 5000;
    private static final int CAUSES_MAX = 8;
    private static final int FRAMES_MAX = 4;

    /** The line of LIST.tsv, as verdict.py reads it. */
    String line() {
        String time = String.format(Locale.ROOT, "%.1f", seconds);
        return Stream.of(test, status, time, cause(), location(), String.join("; ", notes), arguments)
            .map(field -> field.substring(0, Math.min(field.length(), FIELD_CHARS_MAX)))
            .map(field -> field.replaceAll("[\\s\\p{Cntrl}]+", " "))
            .collect(Collectors.joining("\t", "", "\n"));
    }

    private String cause() {
        return causes()
            .map(cause -> cause.getClass().getSimpleName() + ": " + cause.getMessage())
            .collect(Collectors.joining(" < "));
    }

    private String location() {
        return causes()
            .flatMap(cause -> Stream.of(cause.getStackTrace()))
            .filter(frame -> frame.getClassName().matches(".*kafka.*Test(\\$.*)?"))
            .map(frame -> frame.getFileName() + ":" + frame.getLineNumber())
            .distinct()
            .limit(FRAMES_MAX)
            .collect(Collectors.joining(" "));
    }

    private Stream<Throwable> causes() {
        return Stream.iterate(error, Objects::nonNull, Throwable::getCause).limit(CAUSES_MAX);
    }
}
