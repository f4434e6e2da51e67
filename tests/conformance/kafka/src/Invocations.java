package harness;

import java.util.stream.Stream;
import org.junit.jupiter.api.extension.TestTemplateInvocationContext;

/** Kafka runs many tests twice, with separate and with combined controllers. For Milepost both are the same. */
public final class Invocations {
    public static Stream<?> withOneControllerType(Stream<TestTemplateInvocationContext> invocations) {
        var all = invocations.toList();
        var separate = all.stream().filter(context -> !context.getDisplayName(0).contains("Raft-Combined")).toList();
        return (separate.isEmpty() ? all : separate).stream();
    }
}
