import java.time.Duration;
import java.util.Arrays;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.consumer.OffsetAndMetadata;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.ByteArrayDeserializer;

/** A member of each group, with Kafka's Java client. members.py describes the arguments and the output. */
public class Members {
    public static void main(String[] arguments) {
        Thread.setDefaultUncaughtExceptionHandler((thread, error) -> {
            error.printStackTrace();
            System.exit(1);
        });
        for (String group : Arrays.copyOfRange(arguments, 3, arguments.length)) {
            new Thread(() -> read(arguments[0], arguments[1], Integer.parseInt(arguments[2]), group)).start();
        }
    }

    static void read(String bootstrap, String topic, int count, String group) {
        Map<String, Object> settings = Map.of("bootstrap.servers", bootstrap, "group.id", group,
            "group.protocol", group.endsWith("-consumer") ? "consumer" : "classic",
            "enable.auto.commit", false, "auto.offset.reset", "none", "default.api.timeout.ms", 180_000);
        try (var consumer = new KafkaConsumer<>(settings, new ByteArrayDeserializer(), new ByteArrayDeserializer())) {
            consumer.subscribe(List.of(topic));
            for (int left = count; left > 0; ) {
                Map<TopicPartition, OffsetAndMetadata> offsets = new HashMap<>();
                for (var record : consumer.poll(Duration.ofSeconds(1))) {
                    if (left-- > 0) {
                        System.out.println(group + " " + record.partition() + " " + record.offset());
                        offsets.put(new TopicPartition(topic, record.partition()),
                            new OffsetAndMetadata(record.offset() + 1, record.leaderEpoch(), ""));
                    }
                }
                if (!offsets.isEmpty()) {
                    consumer.commitSync(offsets);
                }
            }
        }
    }
}
