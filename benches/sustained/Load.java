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
import java.util.Random;
import java.util.Scanner;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentLinkedQueue;
import java.util.concurrent.ThreadLocalRandom;
import java.util.concurrent.atomic.AtomicLong;
import java.util.concurrent.atomic.AtomicLongArray;
import java.util.concurrent.atomic.AtomicReference;
import java.util.concurrent.locks.LockSupport;
import java.util.stream.IntStream;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.AlterConfigOp;
import org.apache.kafka.clients.admin.ConfigEntry;
import org.apache.kafka.clients.admin.NewTopic;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.consumer.KafkaShareConsumer;
import org.apache.kafka.clients.consumer.OffsetAndMetadata;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.Metric;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.config.ConfigResource;
import org.apache.kafka.common.serialization.ByteArrayDeserializer;
import org.apache.kafka.common.serialization.ByteArraySerializer;

/**
 * The Java clients of the benchmarks. Each input line is `COMMAND BOOTSTRAP TOPIC ARGUMENT...`, and each output line is its
 * result in JSON, or `null` after an error.
 */
public class Load {
    static final int RECORD_BYTES = 1000;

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

    static Object execute(String command, Map<String, Object> config, String topic, Scanner words) throws Exception {
        switch (command) {
            case "start" -> Steady.start(config, settings(words));
            case "results" -> {
                if (words.hasNext()) Steady.mbPerSecond = Double.parseDouble(words.next());
                return Steady.takeResults();
            }
            case "stop" -> deleteTopics(config, Steady.allTopics());
            case "create" -> createTopics(config, List.of(topic), words.nextInt(), settings(words));
            case "delete" -> {
                Timed.isListening = false;
                deleteTopics(config, List.of(topic));
            }
            case "produce" -> {
                double rate = Double.parseDouble(words.next()), seconds = Double.parseDouble(words.next());
                config.putAll(settings(words));
                return Timed.produce(config, topic, rate, seconds);
            }
            case "listen" -> Timed.listen(Timed.consumer(config, topic, words.nextInt()));
            case "received" -> {
                Timed.isListening = false;
                return Timed.received.get();
            }
            case "replay" -> {
                return Timed.replay(Timed.consumer(config, topic, words.nextInt()));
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

    static void createTopics(Map<String, Object> config, List<String> topics, int partitions, Map<String, String> configs) throws Exception {
        try (var admin = Admin.create(config)) {
            // Kafka's controller limits the partitions of one request.
            for (var topic : topics) admin.createTopics(List.of(new NewTopic(topic, partitions, (short) 3).configs(configs))).all().get();
        }
    }

    static void deleteTopics(Map<String, Object> config, List<String> topics) throws Exception {
        try (var admin = Admin.create(config)) {
            admin.deleteTopics(topics).all().get();
        }
    }

    static KafkaProducer<byte[], byte[]> newProducer(Map<String, Object> config) {
        var producer = new KafkaProducer<>(config, new ByteArraySerializer(), new ByteArraySerializer());
        if (config.containsKey("transactional.id")) producer.initTransactions();
        return producer;
    }

    static KafkaConsumer<byte[], byte[]> newConsumer(Map<String, Object> config) {
        return new KafkaConsumer<>(config, new ByteArrayDeserializer(), new ByteArrayDeserializer());
    }
}

/** A producer and a consumer in each of three zones. The system properties are the fields of `Workload` in workloads.py. */
class Steady {
    static final int ZONES = 3, PRODUCERS = Integer.getInteger("producers"), RECORD_BYTES = Load.RECORD_BYTES;
    static final int STAGES = Integer.getInteger("stages"), SHARE_CONSUMERS = Integer.getInteger("share_consumers");
    static final int CONSUMERS = Integer.getInteger("consumers");
    static final boolean WAITS_FOR_EACH = Boolean.getBoolean("waits_for_each");
    static final int UNREAD_MAX = Integer.getInteger("unread_max"), FAN_OUT = Integer.getInteger("fan_out");
    static final boolean IS_TRANSACTIONAL = Boolean.getBoolean("is_transactional");
    static final Duration TIMEOUT = Duration.ofMinutes(10);
    /** The default of Kafka Streams with exactly_once_v2. */
    static final Duration COMMIT_INTERVAL = Duration.ofMillis(100);
    /** The bytes that each share consumer has read from its sockets. */
    static final List<Metric> shareBytes = new ArrayList<>();
    static long shareBytesTaken;
    static final Latencies acknowledged = new Latencies(), consumed = new Latencies();
    static final AtomicLong errors = new AtomicLong(), reordered = new AtomicLong(), sent = new AtomicLong();
    static volatile double mbPerSecond = Double.parseDouble(System.getProperty("mb_per_second"));
    static final List<String> topics =
        IntStream.range(0, Integer.getInteger("topics")).mapToObj(n -> System.getProperty("name") + "-" + n).toList();
    static Map<String, Object> bootstrap;

    static void start(Map<String, Object> config, Map<String, String> topicConfigs) throws Exception {
        Thread.setDefaultUncaughtExceptionHandler((thread, error) -> {
            error.printStackTrace();
            Runtime.getRuntime().halt(1);
        });
        bootstrap = config;
        int partitions = Integer.getInteger("partitions");
        Load.createTopics(config(0), allTopics(), partitions, topicConfigs);
        IntStream.rangeClosed(1, STAGES).forEach(Steady::startStage);
        if (SHARE_CONSUMERS > 0) startShareGroup(); else startConsumers(outputs(STAGES), partitions);
        IntStream.range(0, PRODUCERS).forEach(zone -> new Thread(() -> produce(zone)).start());
    }

    /** Since the last call. */
    static String takeResults() {
        return "{%s, %s, \"errors\": %d, \"reordered\": %d, \"unread\": %d, \"share_bytes\": %d}".formatted(
            acknowledged.take("produced"), consumed.take("consumed"), errors.get(), reordered.get(),
            sent.get() * FAN_OUT - consumed.total.get(), takeShareBytes());
    }

    static Map<String, Object> config(int zone) {
        var config = new HashMap<>(bootstrap);
        config.put("client.id", "load,zone=az" + (zone % ZONES + 1));
        return config;
    }

    static List<String> allTopics() {
        return IntStream.rangeClosed(0, STAGES).boxed().flatMap(stage -> outputs(stage).stream()).toList();
    }

    /** The topics that a stage writes. The producers are stage 0. */
    static List<String> outputs(int stage) {
        return stage == 0 ? topics : List.of(System.getProperty("name") + "-stage-" + stage);
    }

    /** Records keep their partition, so that the last consumer detects duplicates. */
    static void startStage(int stage) {
        String output = outputs(stage).get(0);
        var config = config(stage % ZONES);
        config.putAll(Map.of("group.id", output, "isolation.level", "read_committed", "enable.auto.commit", false,
            "auto.offset.reset", "earliest", "transactional.id", output));
        // A stage must be able to copy in one interval what has arrived during a slow commit.
        config.putAll(Map.of("max.poll.records", 100_000, "max.partition.fetch.bytes", 16 << 20));
        var consumer = Load.newConsumer(config);
        var producer = producer(config);
        consumer.subscribe(outputs(stage - 1));
        new Thread(() -> {
            while (true) copyInTransaction(consumer, producer, output);
        }).start();
    }

    static void copyInTransaction(KafkaConsumer<byte[], byte[]> consumer, KafkaProducer<byte[], byte[]> producer, String output) {
        var offsets = new HashMap<TopicPartition, OffsetAndMetadata>();
        long end = System.nanoTime() + COMMIT_INTERVAL.toNanos();
        for (long leftMs; (leftMs = (end - System.nanoTime()) / 1_000_000) > 0; ) {
            var records = consumer.poll(Duration.ofMillis(leftMs));
            if (records.isEmpty()) continue;
            if (offsets.isEmpty()) producer.beginTransaction();
            records.forEach(record -> producer.send(new ProducerRecord<>(output, record.partition(), record.key(), record.value())));
            offsets.putAll(records.nextOffsets());
        }
        if (offsets.isEmpty()) return;
        producer.sendOffsetsToTransaction(offsets, consumer.groupMetadata());
        producer.commitTransaction();
    }

    /** Each poll accepts the records of the previous one. */
    static void startShareGroup() throws Exception {
        var group = new ConfigResource(ConfigResource.Type.GROUP, System.getProperty("name"));
        var earliest = new AlterConfigOp(new ConfigEntry("share.auto.offset.reset", "earliest"), AlterConfigOp.OpType.SET);
        try (var admin = Admin.create(config(0))) {
            admin.incrementalAlterConfigs(Map.of(group, List.of(earliest))).all().get();
        }
        for (int member = 0; member < SHARE_CONSUMERS; member++) {
            var config = config(member % ZONES);
            config.put("group.id", group.name());
            var consumer = new KafkaShareConsumer<>(config, new ByteArrayDeserializer(), new ByteArrayDeserializer());
            consumer.metrics().forEach((name, metric) -> {
                if (name.name().equals("incoming-byte-total") && !name.tags().containsKey("node-id")) shareBytes.add(metric);
            });
            consumer.subscribe(outputs(STAGES));
            new Thread(() -> {
                while (true) consumer.poll(TIMEOUT).forEach(record -> consumed.add(ByteBuffer.wrap(record.value()).getLong()));
            }).start();
        }
    }

    static long takeShareBytes() {
        long before = shareBytesTaken;
        shareBytesTaken = shareBytes.stream().mapToLong(metric -> ((Number) metric.metricValue()).longValue()).sum();
        return shareBytesTaken - before;
    }

    static void startConsumers(List<String> topics, int partitions) {
        for (int zone = 0; zone < CONSUMERS; zone++) {
            var assigned = new ArrayList<TopicPartition>();
            for (int n = 0; n < topics.size() * partitions; n++) {
                if ((n + zone) % CONSUMERS < FAN_OUT) assigned.add(new TopicPartition(topics.get(n / partitions), n % partitions));
            }
            if (!assigned.isEmpty()) startConsumer(zone, assigned);
        }
    }

    static void startConsumer(int zone, List<TopicPartition> partitions) {
        var config = config(zone);
        if (STAGES > 0 || IS_TRANSACTIONAL) config.put("isolation.level", "read_committed");
        var consumer = Load.newConsumer(config);
        consumer.assign(partitions);
        consumer.endOffsets(partitions, TIMEOUT).forEach(consumer::seek);
        new Thread(() -> {
            var latest = new HashMap<TopicPartition, long[]>();
            while (true) {
                var records = consumer.poll(TIMEOUT);
                for (var partition : records.partitions()) {
                    var numbers = latest.computeIfAbsent(partition, key -> new long[PRODUCERS]);
                    records.records(partition).forEach(record -> receive(ByteBuffer.wrap(record.value()), numbers));
                }
            }
        }).start();
    }

    /** `latest` has the number of the last record of each producer in this partition. */
    static void receive(ByteBuffer value, long[] latest) {
        consumed.add(value.getLong());
        int zone = value.getInt();
        long number = value.getLong();
        if (number <= latest[zone]) reordered.incrementAndGet();
        latest[zone] = number;
    }

    static KafkaProducer<byte[], byte[]> producer(Map<String, Object> config) {
        config.put("max.request.size", Integer.getInteger("request_bytes"));
        config.put("acks", System.getProperty("acks"));
        int batchBytes = Integer.getInteger("batch_bytes"), lingerMs = Integer.getInteger("linger_ms");
        if (batchBytes > 0) config.putAll(Map.of("batch.size", batchBytes, "linger.ms", lingerMs, "buffer.memory", 128 << 20));
        return Load.newProducer(config);
    }

    /**
     * Latency counts from the time at which a record was due, so a producer that falls behind does not look fast. That of a
     * transaction counts from its start, because a producer has only one at a time.
     */
    static void produce(int zone) {
        var config = config(zone);
        if (IS_TRANSACTIONAL) config.put("transactional.id", topics.get(0) + "-" + zone);
        var producer = producer(config);
        topics.forEach(producer::partitionsFor);
        var random = new Random(zone);
        var noise = new byte[RECORD_BYTES];
        random.nextBytes(noise);
        int keys = Integer.getInteger("keys");
        var schedule = new Schedule();
        for (long n = 0; ; n++) {
            while (UNREAD_MAX > 0 && sent.get() - consumed.total.get() >= UNREAD_MAX) LockSupport.parkNanos(2_000_000);
            long scheduled = schedule.awaitNext();
            long due = IS_TRANSACTIONAL || WAITS_FOR_EACH ? System.nanoTime() : scheduled;
            var key = keys == 0 ? null : ByteBuffer.allocate(4).putInt(random.nextInt(keys)).array();
            var value = ByteBuffer.wrap(noise.clone()).putLong(due).putInt(zone).putLong(sent.incrementAndGet()).array();
            var record = new ProducerRecord<>(topics.get((int) (n % topics.size())), key, value);
            if (IS_TRANSACTIONAL) {
                producer.beginTransaction();
                producer.send(record);
                producer.commitTransaction();
                acknowledged.add(due);
            } else {
                producer.send(record, (result, error) -> {
                    if (error == null) acknowledged.add(due); else errors.incrementAndGet();
                });
                if (WAITS_FOR_EACH) producer.flush();
            }
        }
    }

    /** The times at which the records of one producer are due. A change of the load drops those that are overdue. */
    static class Schedule {
        double rate;
        long start, count;

        long awaitNext() {
            for (; ; LockSupport.parkNanos(2_000_000)) {
                if (rate != mbPerSecond) {
                    rate = mbPerSecond;
                    start = System.nanoTime();
                    count = 0;
                }
                if (rate == 0) continue;
                long due = start + (long) (count * 1e3 * PRODUCERS * RECORD_BYTES / rate);
                if (System.nanoTime() < due) continue;
                count++;
                return due;
            }
        }
    }

    /** Counts records by their latency: in steps of 0.1 ms up to 100 ms, then of 1 ms up to a minute. */
    static class Latencies {
        static final int FINE_MS = 100, FINE_STEPS = 1000;
        final AtomicLongArray counts = new AtomicLongArray(FINE_STEPS + 60_001 - FINE_MS);
        final AtomicLong total = new AtomicLong();

        void add(long due) {
            double ms = (System.nanoTime() - due) / 1e6;
            double step = ms < FINE_MS ? ms * FINE_STEPS / FINE_MS : FINE_STEPS + ms - FINE_MS;
            counts.incrementAndGet((int) Math.min(step, counts.length() - 1));
            total.incrementAndGet();
        }

        String take(String name) {
            long[] sums = new long[counts.length()];
            for (int n = 0; n < sums.length; n++) sums[n] = (n == 0 ? 0 : sums[n - 1]) + counts.getAndSet(n, 0);
            var format = "\"%1$s_bytes\": %2$d, \"%1$s_p50\": %3$s, \"%1$s_p99\": %4$s";
            return format.formatted(name, sums[sums.length - 1] * RECORD_BYTES, quantile(sums, 0.5), quantile(sums, 0.99));
        }

        static double quantile(long[] sums, double share) {
            int step = IntStream.range(0, sums.length).filter(n -> sums[n] >= share * sums[sums.length - 1]).findFirst().orElseThrow();
            return step < FINE_STEPS ? (double) step * FINE_MS / FINE_STEPS : step - FINE_STEPS + FINE_MS;
        }
    }
}

/** The clients of the latency table. One JVM runs all rows, so that it stays warm. timed_clients.py describes the samples. */
class Timed {
    static final Duration POLL = Duration.ofMillis(50);
    static CompletableFuture<List<List<Long>>> received;
    static volatile boolean isListening;

    static long now() {
        return ChronoUnit.MICROS.between(Instant.EPOCH, Instant.now());
    }

    static ProducerRecord<byte[], byte[]> record(String topic) {
        var key = ByteBuffer.allocate(4).putInt(ThreadLocalRandom.current().nextInt());
        return new ProducerRecord<>(topic, key.array(), ByteBuffer.allocate(Load.RECORD_BYTES).putLong(now()).array());
    }

    static List<List<Long>> produce(Map<String, Object> config, String topic, double rate, double seconds) throws Exception {
        int transaction = Integer.parseInt((String) config.getOrDefault("transaction", "0"));
        if (transaction > 0) config.put("transactional.id", topic);
        var producer = Load.newProducer(config);
        var samples = new ConcurrentLinkedQueue<List<Long>>();
        var failure = new AtomicReference<Exception>();
        try {
            if (transaction == 0) producer.send(record(topic)).get();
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
        var consumer = Load.newConsumer(config);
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
