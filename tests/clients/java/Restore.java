import static org.apache.kafka.streams.errors.StreamsUncaughtExceptionHandler.StreamThreadExceptionResponse.REPLACE_THREAD;

import java.io.File;
import java.io.PrintStream;
import java.time.Duration;
import java.util.List;
import java.util.Map;
import java.util.Properties;
import java.util.function.Function;
import org.apache.kafka.clients.consumer.ConsumerRecords;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.consumer.KafkaShareConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.Serdes;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;
import org.apache.kafka.streams.KafkaStreams;
import org.apache.kafka.streams.StreamsBuilder;
import org.apache.kafka.streams.kstream.Materialized;
import org.apache.kafka.streams.state.Stores;

/**
 * A producer, two consumers, two share groups and a Streams application. tests/scenarios/restore_clients.py describes the
 * output.
 *
 * <p>usage: Restore BOOTSTRAP STOP_FILE
 */
public class Restore {
    static final String TOPIC = "java";
    static final int PARTITIONS = 2;
    /** The default partitioner, which Streams uses, maps each key to its index. */
    static final String[] KEYS = {"0", "1"};
    static final PrintStream OUT = System.out;
    static String bootstrap;

    public static void main(String[] arguments) throws Exception {
        bootstrap = arguments[0];
        // For the log of the clients.
        System.setOut(System.err);
        Thread.setDefaultUncaughtExceptionHandler((thread, error) -> OUT.println("error " + thread.getName() + " " + error));

        var assigned = consumer("assigned", Map.of("auto.offset.reset", "none"));
        assigned.assign(List.of(new TopicPartition(TOPIC, 0), new TopicPartition(TOPIC, 1)));
        assigned.assignment().forEach(partition -> assigned.seek(partition, 0));
        printRecords("assigned", assigned::poll);
        var member = consumer("group", Map.of(
                "auto.offset.reset", "none", "group.id", TOPIC, "group.protocol", "consumer", "auto.commit.interval.ms", 500));
        member.subscribe(List.of(TOPIC));
        printRecords("group", member::poll);
        startShareGroup("share");
        startStreams();
        produce(new File(arguments[1]));
        startShareGroup("new-share");
    }

    static Properties settings(String role, Map<String, Object> own) {
        var settings = new Properties();
        settings.putAll(Map.of("bootstrap.servers", bootstrap, "client.id", role + ",zone=az1"));
        settings.putAll(own);
        return settings;
    }

    static KafkaConsumer<String, String> consumer(String role, Map<String, Object> own) {
        return new KafkaConsumer<>(settings(role, own), new StringDeserializer(), new StringDeserializer());
    }

    static void startShareGroup(String group) {
        var settings = settings(group, Map.of("group.id", group));
        var member = new KafkaShareConsumer<>(settings, new StringDeserializer(), new StringDeserializer());
        member.subscribe(List.of(TOPIC));
        printRecords(group, member::poll);
    }

    static void printRecords(String role, Function<Duration, ConsumerRecords<String, String>> poll) {
        new Thread(() -> {
            while (true) {
                for (var record : poll.apply(Duration.ofSeconds(1))) {
                    OUT.println(role + " " + record.partition() + " " + record.offset() + " " + record.value());
                }
            }
        }, role).start();
    }

    /** For each record, writes the count of its partition and its value. */
    static void startStreams() {
        var builder = new StreamsBuilder();
        builder.<String, String>stream(TOPIC)
                .groupByKey()
                .aggregate(() -> "0", (key, value, last) -> (Long.parseLong(last.split(" ")[0]) + 1) + " " + value,
                        Materialized.<String, String>as(Stores.inMemoryKeyValueStore("counts")).withCachingDisabled())
                .toStream()
                .to("counts");
        var streams = new KafkaStreams(builder.build(), settings("streams", Map.of(
                "application.id", "streams", "client.id", "streams", "processing.guarantee", "exactly_once_v2",
                "commit.interval.ms", 1000, "session.timeout.ms", 10_000,
                "default.key.serde", Serdes.StringSerde.class, "default.value.serde", Serdes.StringSerde.class)));
        streams.setUncaughtExceptionHandler(error -> REPLACE_THREAD);
        streams.start();
    }

    static void produce(File stop) throws InterruptedException {
        int sent = 0;
        var settings = settings("producer", Map.of("linger.ms", 50, "delivery.timeout.ms", 300_000, "max.block.ms", 300_000));
        try (var producer = new KafkaProducer<>(settings, new StringSerializer(), new StringSerializer())) {
            for (; !stop.exists(); sent++) {
                int partition = sent % PARTITIONS;
                String value = String.valueOf(sent);
                producer.send(new ProducerRecord<>(TOPIC, partition, KEYS[partition], value), (result, error) ->
                        OUT.println(error == null ? "producer " + partition + " " + result.offset() + " " + value : "error producer " + error));
                Thread.sleep(25);
            }
        }
        OUT.println("sent " + sent);
    }
}
