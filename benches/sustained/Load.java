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
import org.apache.kafka.clients.admin.NewTopic;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.ByteArrayDeserializer;
import org.apache.kafka.common.serialization.ByteArraySerializer;

/**
 * A producer and a consumer in each of three zones. The system properties are the fields of `Workload` in workloads.py, and
 * the arguments are topic configs. Each input line prints the results since the last one; `delete` removes the topics.
 * A number on the line is the new load in MB/s.
 */
public class Load {
    static final int ZONES = 3, PRODUCERS = Integer.getInteger("producers"), RECORD_BYTES = 1000;
    static final Duration TIMEOUT = Duration.ofMinutes(10);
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
        // Kafka's controller limits the partitions of one request.
        for (var topic : topics) admin.createTopics(List.of(new NewTopic(topic, partitions, (short) 3).configs(configs))).all().get();
        for (int zone = 0; zone < ZONES; zone++) {
            var assigned = new ArrayList<TopicPartition>();
            for (int n = 0; n < topics.size() * partitions; n++) {
                if ((n + zone) % ZONES < fanOut) assigned.add(new TopicPartition(topics.get(n / partitions), n % partitions));
            }
            if (!assigned.isEmpty()) startConsumer(zone, assigned);
        }
        IntStream.range(0, PRODUCERS).forEach(zone -> new Thread(() -> produce(zone)).start());
        var input = new BufferedReader(new InputStreamReader(System.in));
        for (String line; (line = input.readLine()) != null; ) {
            if (line.equals("delete")) {
                admin.deleteTopics(topics).all().get();
                break;
            }
            if (!line.isEmpty()) mbPerSecond = Double.parseDouble(line);
            System.out.printf("{%s, %s, \"errors\": %d, \"reordered\": %d, \"unread\": %d}%n", acknowledged.take("produced"),
                consumed.take("consumed"), errors.get(), reordered.get(), sent.get() * fanOut - consumed.total);
        }
        Runtime.getRuntime().halt(0);
    }

    static Map<String, Object> config(int zone) {
        return new HashMap<>(Map.of("bootstrap.servers", System.getProperty("bootstrap"), "client.id", "load,zone=az" + (zone + 1)));
    }

    static void startConsumer(int zone, List<TopicPartition> partitions) {
        var consumer = new KafkaConsumer<>(config(zone), new ByteArrayDeserializer(), new ByteArrayDeserializer());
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

    /** Latency counts from the time at which a record was due, so a producer that falls behind does not look fast. */
    static void produce(int zone) {
        var config = config(zone);
        config.put("acks", System.getProperty("acks"));
        int batchBytes = Integer.getInteger("batch_bytes"), lingerMs = Integer.getInteger("linger_ms");
        if (batchBytes > 0) config.putAll(Map.of("batch.size", batchBytes, "linger.ms", lingerMs, "buffer.memory", 128 << 20));
        var producer = new KafkaProducer<>(config, new ByteArraySerializer(), new ByteArraySerializer());
        topics.forEach(producer::partitionsFor);
        var random = new Random(zone);
        var noise = new byte[RECORD_BYTES];
        random.nextBytes(noise);
        int keys = Integer.getInteger("keys");
        var schedule = new Schedule();
        for (long n = 0; ; n++) {
            long due = schedule.awaitNext();
            var key = keys == 0 ? null : ByteBuffer.allocate(4).putInt(random.nextInt(keys)).array();
            var value = ByteBuffer.wrap(noise.clone()).putLong(due).putInt(zone).putLong(sent.incrementAndGet()).array();
            producer.send(new ProducerRecord<>(topics.get((int) (n % topics.size())), key, value), (result, error) -> {
                if (error == null) acknowledged.add(due); else errors.incrementAndGet();
            });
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

    /** Counts records by their latency in ms, up to a minute. */
    static class Latencies {
        final AtomicLongArray counts = new AtomicLongArray(60_001);
        long total;

        void add(long due) {
            counts.incrementAndGet((int) Math.min((System.nanoTime() - due) / 1_000_000, counts.length() - 1));
        }

        String take(String name) {
            long[] sums = new long[counts.length()];
            for (int ms = 0; ms < sums.length; ms++) sums[ms] = (ms == 0 ? 0 : sums[ms - 1]) + counts.getAndSet(ms, 0);
            total += sums[sums.length - 1];
            var format = "\"%1$s_bytes\": %2$d, \"%1$s_p50\": %3$d, \"%1$s_p99\": %4$d";
            return format.formatted(name, sums[sums.length - 1] * RECORD_BYTES, quantile(sums, 0.5), quantile(sums, 0.99));
        }

        static int quantile(long[] sums, double share) {
            return IntStream.range(0, sums.length).filter(ms -> sums[ms] >= share * sums[sums.length - 1]).findFirst().orElseThrow();
        }
    }
}
