package harness;

import java.io.FileOutputStream;
import java.io.IOException;
import java.io.UncheckedIOException;
import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.List;
import java.util.Set;
import java.util.stream.Collectors;
import java.util.stream.Stream;

/** The files of the results: LIST.methods has all methods of a list, and LIST.tsv the invocations of finished ones. */
final class Results {
    private static final Path DIRECTORY = Path.of(System.getProperty("harness.results"));
    static final Path LOGS = DIRECTORY.resolve("logs");
    private static boolean closed;

    static Set<String> finishedMethods(String list) throws IOException {
        return lines(list).map(Results::methodOf).collect(Collectors.toSet());
    }

    /** Removes all results except those of the kept methods. */
    static void prepare(String list, List<String> methods, Set<String> kept) throws IOException {
        Files.createDirectories(LOGS);
        Files.write(DIRECTORY.resolve(list + ".methods"), methods);
        Files.write(table(list), lines(list).filter(line -> kept.contains(methodOf(line))).toList());
    }

    static void store(String list, List<Result> results) {
        append(table(list), results.stream().map(Result::line).collect(Collectors.joining()));
    }

    static synchronized void append(Path file, String text) {
        if (closed) {
            return;
        }
        // Unlike a channel, this stream also works in an interrupted thread.
        try (var stream = new FileOutputStream(file.toFile(), true)) {
            stream.write(text.getBytes(StandardCharsets.UTF_8));
        } catch (IOException error) {
            throw new UncheckedIOException(error);
        }
    }

    static synchronized void close() {
        closed = true;
    }

    private static Path table(String list) {
        return DIRECTORY.resolve(list + ".tsv");
    }

    private static Stream<String> lines(String list) throws IOException {
        return Files.exists(table(list)) ? Files.readAllLines(table(list)).stream() : Stream.empty();
    }

    private static String methodOf(String line) {
        return line.split("[#\t]")[0];
    }
}
