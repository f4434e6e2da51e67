import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.nio.ByteBuffer;
import java.time.Duration;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Random;
import java.util.Scanner;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Executors;
import java.util.concurrent.atomic.AtomicReference;
import java.util.concurrent.locks.LockSupport;
import java.util.function.IntFunction;
import java.util.stream.IntStream;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.NewTopic;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.ByteArrayDeserializer;
import org.apache.kafka.common.serialization.ByteArraySerializer;

/** Writes and reads the backlogs of read_shapes.py. Its input and output are like those of Load.java. */
public class Backlog {
    static final int ZONES = 3, RECORD_BYTES = 1000;
    static final Duration POLL = Duration.ofMillis(50);
    /** A record has this timestamp plus its number. */
    static final long FIRST_TIMESTAMP = System.currentTimeMillis() - 600_000;

    final String bootstrap, topic;

    Backlog(String bootstrap, String topic) {
        this.bootstrap = bootstrap;
        this.topic = topic;
    }

    public static void main(String[] args) throws Exception {
        var input = new BufferedReader(new InputStreamReader(System.in));
        for (String line; (line = input.readLine()) != null; ) {
            var words = new Scanner(line);
            try {
                String command = words.next();
                System.out.println(new Backlog(words.next(), words.next()).execute(command, words));
            } catch (Exception error) {
                error.printStackTrace();
                System.out.println("null");
            }
        }
        Runtime.getRuntime().halt(0);
    }

    /** Returns the records and the nanoseconds of each reader. */
    List<List<Long>> execute(String command, Scanner words) throws Exception {
        switch (command) {
            case "create" -> create(words.nextInt(), words.tokens().toList());
            case "write" -> {
                int requests = words.nextInt(), records = words.nextInt(), keys = words.nextInt();
                int otherBytes = words.nextInt(), pauseMs = words.nextInt();
                return inParallel(ZONES, zone -> write(zone, requests, records, keys, otherBytes, pauseMs));
            }
            case "read" -> {
                int readers = words.nextInt(), pollRecords = words.nextInt(), pauseMs = words.nextInt();
                return inParallel(readers, reader -> read(pollRecords, pauseMs));
            }
            case "search", "seek" -> {
                return List.of(findMiddle(command.equals("seek")));
            }
            default -> throw new IllegalArgumentException(command);
        }
        return List.of();
    }

    static List<List<Long>> inParallel(int count, IntFunction<List<Long>> task) {
        var threads = Executors.newCachedThreadPool();
        var tasks = IntStream.range(0, count).mapToObj(n -> CompletableFuture.supplyAsync(() -> task.apply(n), threads)).toList();
        return tasks.stream().map(CompletableFuture::join).toList();
    }

    Map<String, Object> config(int zone) {
        return new HashMap<>(Map.of("bootstrap.servers", bootstrap, "client.id", "backlog,zone=az" + (zone + 1)));
    }

    void create(int partitions, List<String> settings) throws Exception {
        var configs = new HashMap<String, String>();
        settings.forEach(setting -> configs.put(setting.split("=")[0], setting.split("=")[1]));
        try (var admin = Admin.create(config(0))) {
            admin.createTopics(List.of(new NewTopic(topic, partitions, (short) 3).configs(configs))).all().get();
        }
    }

    /** Each zone waits for one request after the other. A request also has `otherBytes` for the topic `other`. */
    List<Long> write(int zone, int requests, int records, int keys, int otherBytes, int pauseMs) {
        var config = config(zone);
        config.putAll(Map.of("batch.size", records > 1000 ? 100_000 : 600_000, "linger.ms", 1000, "max.request.size", 8 << 20,
            "buffer.memory", 64 << 20));
        var random = new Random(zone);
        var failure = new AtomicReference<Exception>();
        byte[] value = new byte[RECORD_BYTES], other = new byte[otherBytes];
        try (var producer = new KafkaProducer<>(config, new ByteArraySerializer(), new ByteArraySerializer())) {
            int partitions = producer.partitionsFor(topic).size();
            long start = System.nanoTime();
            for (int request = zone; request < requests; request += ZONES) {
                LockSupport.parkNanos(start + request / ZONES * pauseMs * 1_000_000L - System.nanoTime());
                if (otherBytes > 0) producer.send(new ProducerRecord<>("other", other));
                for (int n = request * records; n < (request + 1) * records; n++) {
                    int number = keys > 0 ? random.nextInt(keys) : n;
                    var key = ByteBuffer.allocate(4).putInt(number).array();
                    var record = new ProducerRecord<>(topic, number % partitions, FIRST_TIMESTAMP + n, key, value);
                    producer.send(record, (result, error) -> failure.compareAndSet(null, error));
                }
                producer.flush();
            }
        }
        if (failure.get() != null) throw new IllegalStateException(failure.get());
        return List.of();
    }

    KafkaConsumer<byte[], byte[]> consumer(int pollRecords) {
        var config = config(1);
        config.put("max.poll.records", pollRecords);
        var consumer = new KafkaConsumer<>(config, new ByteArrayDeserializer(), new ByteArrayDeserializer());
        consumer.assign(consumer.partitionsFor(topic).stream().map(of -> new TopicPartition(topic, of.partition())).toList());
        consumer.beginningOffsets(consumer.assignment()).forEach(consumer::seek);
        return consumer;
    }

    /** Pauses after each poll with records. */
    List<Long> read(int pollRecords, int pauseMs) {
        var consumer = consumer(pollRecords);
        var ends = new HashMap<>(consumer.endOffsets(consumer.assignment()));
        long records = 0, start = System.nanoTime();
        while (!ends.isEmpty()) {
            if (System.nanoTime() - start > 300e9) throw new IllegalStateException("not at the end after five minutes: " + ends);
            int count = consumer.poll(POLL).count();
            records += count;
            ends.entrySet().removeIf(end -> consumer.position(end.getKey()) >= end.getValue());
            if (count > 0) LockSupport.parkNanos(pauseMs * 1_000_000L);
        }
        return finish(consumer, records, start);
    }

    /** Searches the middle of each partition by its time, or waits for the first record from there. */
    List<Long> findMiddle(boolean seeks) {
        var consumer = consumer(1);
        var ends = consumer.endOffsets(consumer.assignment());
        long middle = FIRST_TIMESTAMP + ends.values().stream().mapToLong(end -> end).sum() / 2, start = System.nanoTime();
        if (seeks) {
            ends.forEach((partition, end) -> consumer.seek(partition, end / 2));
            while (consumer.poll(POLL).isEmpty()) {
                if (System.nanoTime() - start > 60e9) throw new IllegalStateException("no record after a minute");
            }
        } else {
            var times = new HashMap<TopicPartition, Long>();
            ends.keySet().forEach(partition -> times.put(partition, middle));
            if (consumer.offsetsForTimes(times).containsValue(null)) throw new IllegalStateException("no offset for " + middle);
        }
        return finish(consumer, 1, start);
    }

    /** Closing waits for the last Fetch. */
    static List<Long> finish(KafkaConsumer<byte[], byte[]> consumer, long records, long start) {
        var result = List.of(records, System.nanoTime() - start);
        new Thread(consumer::close).start();
        return result;
    }
}
