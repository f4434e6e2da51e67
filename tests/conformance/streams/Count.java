import java.time.Duration;
import java.util.Properties;
import java.util.concurrent.CountDownLatch;
import org.apache.kafka.common.serialization.Serdes;
import org.apache.kafka.common.utils.Bytes;
import org.apache.kafka.streams.KafkaStreams;
import org.apache.kafka.streams.StreamsBuilder;
import org.apache.kafka.streams.StreamsConfig;
import org.apache.kafka.streams.Topology;
import org.apache.kafka.streams.errors.StreamsUncaughtExceptionHandler.StreamThreadExceptionResponse;
import org.apache.kafka.streams.kstream.Consumed;
import org.apache.kafka.streams.kstream.Grouped;
import org.apache.kafka.streams.kstream.KStream;
import org.apache.kafka.streams.kstream.Materialized;
import org.apache.kafka.streams.kstream.Produced;
import org.apache.kafka.streams.state.KeyValueStore;

/**
 * One instance of an application that counts the records of Generate exactly once, until it is terminated.
 *
 * <p>For each key it stores the number of values, the minimum, the maximum and the sum. This needs a state store with a
 * changelog. For each bucket of values it stores the number of values. Buckets contain all keys, so this needs a
 * repartition topic. Nothing is cached: each input record produces one record in both output topics, which Verify
 * relies on.
 *
 * <p>usage: Count BOOTSTRAP APPLICATION STATE-DIRECTORY [PROPERTY=VALUE…]
 *
 * <p>Exits with 0 when it is terminated, and with 1 if a thread failed.
 */
public class Count {
    static final int BUCKETS = 10;

    public static void main(String[] arguments) throws Exception {
        Properties settings = settings(arguments);
        CountDownLatch ended = new CountDownLatch(1);
        KafkaStreams streams = new KafkaStreams(topology(arguments[1]), settings);
        streams.setUncaughtExceptionHandler(error -> {
            log("a thread failed: " + error);
            error.printStackTrace(System.out);
            ended.countDown();
            return StreamThreadExceptionResponse.SHUTDOWN_CLIENT;
        });
        streams.setStateListener((now, before) -> log(before + " -> " + now));
        Runtime.getRuntime().addShutdownHook(new Thread(() -> {
            log(streams.close(Duration.ofSeconds(60)) ? "closed" : "not closed after a minute");
            System.out.flush();
        }));
        streams.start();
        ended.await();
        System.exit(1);
    }

    static Properties settings(String[] arguments) {
        Properties settings = new Properties();
        settings.put(StreamsConfig.BOOTSTRAP_SERVERS_CONFIG, arguments[0]);
        settings.put(StreamsConfig.APPLICATION_ID_CONFIG, arguments[1]);
        settings.put(StreamsConfig.STATE_DIR_CONFIG, arguments[2]);
        settings.put(StreamsConfig.PROCESSING_GUARANTEE_CONFIG, StreamsConfig.EXACTLY_ONCE_V2);
        settings.put(StreamsConfig.NUM_STREAM_THREADS_CONFIG, 2);
        settings.put(StreamsConfig.REPLICATION_FACTOR_CONFIG, 3);
        settings.put(StreamsConfig.COMMIT_INTERVAL_MS_CONFIG, 500);
        settings.put(StreamsConfig.STATESTORE_CACHE_MAX_BYTES_CONFIG, 0);
        settings.put(StreamsConfig.REPARTITION_PURGE_INTERVAL_MS_CONFIG, 5000);
        settings.put(StreamsConfig.consumerPrefix("auto.offset.reset"), "earliest");
        for (int i = 3; i < arguments.length; i++) {
            String[] pair = arguments[i].split("=", 2);
            settings.put(pair[0], pair[1]);
        }
        if (!"streams".equals(settings.get("group.protocol"))) {
            settings.putIfAbsent(StreamsConfig.NUM_STANDBY_REPLICAS_CONFIG, 1);
            settings.putIfAbsent(StreamsConfig.consumerPrefix("session.timeout.ms"), 10000);
        }
        return settings;
    }

    static Topology topology(String application) {
        StreamsBuilder builder = new StreamsBuilder();
        KStream<String, Long> data = builder.stream(application + "-data", Consumed.with(Serdes.String(), Serdes.Long()));
        data.groupByKey(Grouped.with(Serdes.String(), Serdes.Long()))
            .aggregate(() -> "", (key, value, aggregate) -> add(aggregate, value),
                Materialized.<String, String, KeyValueStore<Bytes, byte[]>>as("keys")
                    .withKeySerde(Serdes.String()).withValueSerde(Serdes.String()))
            .toStream()
            .to(application + "-keys", Produced.with(Serdes.String(), Serdes.String()));
        data.groupBy((key, value) -> bucket(value), Grouped.with("by-bucket", Serdes.String(), Serdes.Long()))
            .count(Materialized.<String, Long, KeyValueStore<Bytes, byte[]>>as("buckets")
                .withKeySerde(Serdes.String()).withValueSerde(Serdes.Long()))
            .toStream()
            .mapValues(count -> Long.toString(count))
            .to(application + "-buckets", Produced.with(Serdes.String(), Serdes.String()));
        return builder.build();
    }

    static String bucket(long value) {
        return "bucket-" + value % BUCKETS;
    }

    /** Adds a value to "count minimum maximum sum". */
    static String add(String aggregate, long value) {
        if (aggregate.isEmpty()) {
            return "1 " + value + " " + value + " " + value;
        }
        String[] words = aggregate.split(" ");
        return Long.parseLong(words[0]) + 1
            + " " + Math.min(Long.parseLong(words[1]), value)
            + " " + Math.max(Long.parseLong(words[2]), value)
            + " " + (Long.parseLong(words[3]) + value);
    }

    static void log(String message) {
        System.out.println(java.time.LocalTime.now() + " " + message);
    }
}
