import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.nio.ByteBuffer;
import java.time.Duration;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Random;
import java.util.concurrent.atomic.AtomicLong;
import java.util.concurrent.atomic.AtomicLongArray;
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
 * A producer and a consumer in each of three zones. The system properties are the fields of `Workload` in workloads.py, and
 * the arguments are topic configs. Each input line prints the results since the last one; `delete` removes the topics.
 * A number on the line is the new load in MB/s.
 */
public class Load {
    static final int ZONES = 3, PRODUCERS = Integer.getInteger("producers"), RECORD_BYTES = 1000;
    static final int STAGES = Integer.getInteger("stages"), SHARE_CONSUMERS = Integer.getInteger("share_consumers");
    static final int UNREAD_MAX = Integer.getInteger("unread_max");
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

    public static void main(String[] args) throws Exception {
        Thread.setDefaultUncaughtExceptionHandler((thread, error) -> {
            error.printStackTrace();
            Runtime.getRuntime().halt(1);
        });
        var configs = new HashMap<String, String>();
        for (var arg : args) configs.put(arg.split("=")[0], arg.split("=")[1]);
        var admin = Admin.create(config(0));
        int partitions = Integer.getInteger("partitions"), fanOut = Integer.getInteger("fan_out");
        var allTopics = IntStream.rangeClosed(0, STAGES).boxed().flatMap(stage -> outputs(stage).stream()).toList();
        // Kafka's controller limits the partitions of one request.
        for (var topic : allTopics) admin.createTopics(List.of(new NewTopic(topic, partitions, (short) 3).configs(configs))).all().get();
        IntStream.rangeClosed(1, STAGES).forEach(Load::startStage);
        if (SHARE_CONSUMERS > 0) startShareGroup(admin); else startConsumers(outputs(STAGES), partitions, fanOut);
        IntStream.range(0, PRODUCERS).forEach(zone -> new Thread(() -> produce(zone)).start());
        var input = new BufferedReader(new InputStreamReader(System.in));
        for (String line; (line = input.readLine()) != null; ) {
            if (line.equals("delete")) {
                admin.deleteTopics(allTopics).all().get();
                break;
            }
            if (!line.isEmpty()) mbPerSecond = Double.parseDouble(line);
            System.out.printf("{%s, %s, \"errors\": %d, \"reordered\": %d, \"unread\": %d, \"share_bytes\": %d}%n",
                acknowledged.take("produced"), consumed.take("consumed"), errors.get(), reordered.get(),
                sent.get() * fanOut - consumed.total.get(), takeShareBytes());
        }
        Runtime.getRuntime().halt(0);
    }

    static Map<String, Object> config(int zone) {
        return new HashMap<>(Map.of("bootstrap.servers", System.getProperty("bootstrap"), "client.id", "load,zone=az" + (zone + 1)));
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
        var consumer = new KafkaConsumer<>(config, new ByteArrayDeserializer(), new ByteArrayDeserializer());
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
    static void startShareGroup(Admin admin) throws Exception {
        var group = new ConfigResource(ConfigResource.Type.GROUP, System.getProperty("name"));
        var earliest = new AlterConfigOp(new ConfigEntry("share.auto.offset.reset", "earliest"), AlterConfigOp.OpType.SET);
        admin.incrementalAlterConfigs(Map.of(group, List.of(earliest))).all().get();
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

    static void startConsumers(List<String> topics, int partitions, int fanOut) {
        for (int zone = 0; zone < ZONES; zone++) {
            var assigned = new ArrayList<TopicPartition>();
            for (int n = 0; n < topics.size() * partitions; n++) {
                if ((n + zone) % ZONES < fanOut) assigned.add(new TopicPartition(topics.get(n / partitions), n % partitions));
            }
            if (!assigned.isEmpty()) startConsumer(zone, assigned);
        }
    }

    static void startConsumer(int zone, List<TopicPartition> partitions) {
        var config = config(zone);
        if (STAGES > 0 || IS_TRANSACTIONAL) config.put("isolation.level", "read_committed");
        var consumer = new KafkaConsumer<>(config, new ByteArrayDeserializer(), new ByteArrayDeserializer());
        consumer.assign(partitions);
        consumer.endOffsets(partitions, TIMEOUT).forEach(consumer::seek);
        new Thread(() -> {
            var latest = new HashMap<TopicPartition, long[]>();
            while (true) {
                var records = consumer.poll(TIMEOUT);
                for (var partition : records.partitions()) {
                    var numbers = latest.computeIfAbsent(partition, key -> new long[ZONES]);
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
        var producer = new KafkaProducer<>(config, new ByteArraySerializer(), new ByteArraySerializer());
        if (config.containsKey("transactional.id")) producer.initTransactions();
        return producer;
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
            long due = IS_TRANSACTIONAL ? System.nanoTime() : scheduled;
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
