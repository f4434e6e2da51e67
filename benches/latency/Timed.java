import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.nio.ByteBuffer;
import java.time.Duration;
import java.time.Instant;
import java.time.temporal.ChronoUnit;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Scanner;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentLinkedQueue;
import java.util.concurrent.ThreadLocalRandom;
import java.util.concurrent.atomic.AtomicReference;
import java.util.concurrent.locks.LockSupport;
import java.util.stream.IntStream;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.NewTopic;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.ByteArrayDeserializer;
import org.apache.kafka.common.serialization.ByteArraySerializer;

/**
 * The Java clients of the table. One JVM runs all rows, so that it stays warm. Each input line is `COMMAND BOOTSTRAP TOPIC
 * ARGUMENT...`, and each output line is its result in JSON, or `null` after an error. timed_clients.py describes the samples.
 */
public class Timed {
    static final Duration POLL = Duration.ofMillis(50);
    static CompletableFuture<List<List<Long>>> received;
    static volatile boolean isListening;

    public static void main(String[] args) throws Exception {
        var input = new BufferedReader(new InputStreamReader(System.in));
        for (String line; (line = input.readLine()) != null; ) {
            var words = new Scanner(line);
            try {
                System.out.println(execute(words.next(), new HashMap<>(Map.of("bootstrap.servers", words.next())), words.next(), words));
            } catch (Exception error) {
                error.printStackTrace();
                System.out.println("null");
            }
        }
        Runtime.getRuntime().halt(0);
    }

    static List<List<Long>> execute(String command, Map<String, Object> config, String topic, Scanner words) throws Exception {
        switch (command) {
            case "create" -> {
                try (var admin = Admin.create(config)) {
                    admin.createTopics(List.of(new NewTopic(topic, words.nextInt(), (short) 3).configs(settings(words)))).all().get();
                }
            }
            case "delete" -> {
                isListening = false;
                try (var admin = Admin.create(config)) {
                    admin.deleteTopics(List.of(topic)).all().get();
                }
            }
            case "produce" -> {
                double rate = Double.parseDouble(words.next()), seconds = Double.parseDouble(words.next());
                config.putAll(settings(words));
                return produce(config, topic, rate, seconds);
            }
            case "listen" -> listen(consumer(config, topic, words.nextInt()));
            case "received" -> {
                isListening = false;
                return received.get();
            }
            case "replay" -> {
                return replay(consumer(config, topic, words.nextInt()));
            }
            default -> throw new IllegalArgumentException(command);
        }
        return List.of();
    }

    static Map<String, String> settings(Scanner words) {
        var settings = new HashMap<String, String>();
        words.tokens().map(word -> word.split("=", 2)).forEach(pair -> settings.put(pair[0], pair[1]));
        return settings;
    }

    static long now() {
        return ChronoUnit.MICROS.between(Instant.EPOCH, Instant.now());
    }

    static ProducerRecord<byte[], byte[]> record(String topic) {
        var key = ByteBuffer.allocate(4).putInt(ThreadLocalRandom.current().nextInt());
        return new ProducerRecord<>(topic, key.array(), ByteBuffer.allocate(1000).putLong(now()).array());
    }

    static List<List<Long>> produce(Map<String, Object> config, String topic, double rate, double seconds) throws Exception {
        int transaction = Integer.parseInt((String) config.getOrDefault("transaction", "0"));
        if (transaction > 0) config.put("transactional.id", topic);
        var producer = new KafkaProducer<>(config, new ByteArraySerializer(), new ByteArraySerializer());
        var samples = new ConcurrentLinkedQueue<List<Long>>();
        var failure = new AtomicReference<Exception>();
        try {
            if (transaction > 0) producer.initTransactions(); else producer.send(record(topic)).get();
            for (long start = now(), count = 0; now() - start < seconds * 1e6; count++) {
                while (rate > 0 && count > (now() - start) * rate / 1e6) LockSupport.parkNanos(1_000_000);
                long sent = now();
                if (transaction > 0) {
                    producer.beginTransaction();
                    for (int n = 0; n < transaction; n++) producer.send(record(topic));
                    producer.commitTransaction();
                    samples.add(List.of(sent, now()));
                } else {
                    var result = producer.send(record(topic), (metadata, error) -> {
                        if (error == null) samples.add(List.of(sent, now())); else failure.set(error);
                    });
                    if (rate == 0) result.get();
                }
            }
            if (failure.get() != null) throw failure.get();
            return List.copyOf(samples);
        } finally {
            producer.close(Duration.ZERO);
        }
    }

    static KafkaConsumer<byte[], byte[]> consumer(Map<String, Object> config, String topic, int count) {
        config.putAll(Map.of("client.id", "reader,zone=az2", "isolation.level", "read_committed"));
        var consumer = new KafkaConsumer<>(config, new ByteArrayDeserializer(), new ByteArrayDeserializer());
        var partitions = IntStream.range(0, count).mapToObj(n -> new TopicPartition(topic, n)).toList();
        consumer.assign(partitions);
        consumer.beginningOffsets(partitions).forEach(consumer::seek);
        return consumer;
    }

    static void listen(KafkaConsumer<byte[], byte[]> consumer) {
        isListening = true;
        received = CompletableFuture.supplyAsync(() -> {
            var samples = new ArrayList<List<Long>>();
            while (isListening) {
                consumer.poll(POLL).forEach(record -> samples.add(List.of(ByteBuffer.wrap(record.value()).getLong(), now())));
            }
            closeInBackground(consumer);
            return samples;
        });
    }

    /** Returns one pair: the number of records, and the microseconds. */
    static List<List<Long>> replay(KafkaConsumer<byte[], byte[]> consumer) {
        long records = consumer.endOffsets(consumer.assignment()).values().stream().mapToLong(end -> end).sum(), start = now();
        for (long read = 0; read < records; read += consumer.poll(POLL).count()) {
            if (now() - start > 120e6) throw new IllegalStateException(read + " of " + records + " records after two minutes");
        }
        closeInBackground(consumer);
        return List.of(List.of(records, now() - start));
    }

    /** Closing waits for the last Fetch. */
    static void closeInBackground(KafkaConsumer<byte[], byte[]> consumer) {
        new Thread(consumer::close).start();
    }
}
