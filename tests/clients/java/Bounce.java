import java.time.Duration;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.concurrent.atomic.AtomicLong;
import java.util.stream.IntStream;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.NewTopic;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;

/**
 * Writes and reads until it is stopped by tests/lib/bounce_clients.sh. Prints its progress five times per second.
 *
 * <p>usage: Bounce BOOTSTRAP TOPIC ZONE RECORDS_PER_SECOND
 */
public class Bounce {
    static final int PARTITIONS = 3;
    static final Duration PATIENCE = Duration.ofSeconds(60);
    static final AtomicLong acked = new AtomicLong(), read = new AtomicLong(), failed = new AtomicLong();
    static final Set<String> ackedValues = ConcurrentHashMap.newKeySet(), readValues = ConcurrentHashMap.newKeySet();
    static final AtomicBoolean draining = new AtomicBoolean();

    public static void main(String[] arguments) throws Exception {
        String topic = arguments[1], zone = arguments[2];
        long perSecond = Long.parseLong(arguments[3]);
        AtomicBoolean stopping = new AtomicBoolean();
        Thread main = Thread.currentThread();
        // The process ends when this hook returns, so the hook waits until all results are counted.
        Runtime.getRuntime().addShutdownHook(new Thread(() -> {
            stopping.set(true);
            try {
                main.join();
            } catch (InterruptedException e) {
                failed.incrementAndGet();
            }
        }));
        Map<String, Object> common = Map.of("bootstrap.servers", arguments[0], "client.id", "java,zone=" + zone);
        try (Admin admin = Admin.create(common)) {
            admin.createTopics(List.of(new NewTopic(topic, PARTITIONS, (short) 3))).all().get();
        }
        Thread reading = new Thread(() -> read(common, topic, zone)), reporting = new Thread(Bounce::printProgressRegularly);
        reading.start();
        reporting.start();
        try (KafkaProducer<String, String> producer =
                new KafkaProducer<>(common, new StringSerializer(), new StringSerializer())) {
            String padding = "0".repeat(100);
            long started = System.nanoTime();
            for (long sequence = 0; !stopping.get(); sequence++) {
                var record = new ProducerRecord<String, String>(topic, (int) (sequence % PARTITIONS), null, sequence + " " + padding);
                producer.send(record, (metadata, error) -> {
                    if (error == null) {
                        ackedValues.add(record.value());
                    }
                    (error == null ? acked : failed).incrementAndGet();
                });
                long due = started + TimeUnit.SECONDS.toNanos(sequence + 1) / perSecond;
                TimeUnit.NANOSECONDS.sleep(Math.max(0, due - System.nanoTime()));
            }
            producer.flush();
        }
        long deadline = System.nanoTime() + PATIENCE.toNanos();
        while (!readValues.containsAll(ackedValues) && System.nanoTime() < deadline) {
            Thread.sleep(50);
        }
        draining.set(true);
        reading.join();
        reporting.join();
        printProgress();
        ackedValues.removeAll(readValues);
        if (!ackedValues.isEmpty()) {
            System.err.println(ackedValues.size() + " acknowledged records were never read");
            Runtime.getRuntime().halt(1);
        }
    }

    static void read(Map<String, Object> common, String topic, String zone) {
        var settings = new java.util.HashMap<>(common);
        settings.putAll(Map.of("client.rack", zone, "auto.offset.reset", "none", "enable.auto.commit", false));
        try (var consumer = new KafkaConsumer<>(settings, new StringDeserializer(), new StringDeserializer())) {
            var partitions = IntStream.range(0, PARTITIONS).mapToObj(n -> new TopicPartition(topic, n)).toList();
            consumer.assign(partitions);
            partitions.forEach(partition -> consumer.seek(partition, 0));
            while (!draining.get()) {
                try {
                    for (var record : consumer.poll(Duration.ofMillis(200))) {
                        readValues.add(record.value());
                        read.incrementAndGet();
                    }
                } catch (RuntimeException e) {
                    failed.incrementAndGet();
                }
            }
        }
    }

    static void printProgressRegularly() {
        while (!draining.get()) {
            printProgress();
            try {
                Thread.sleep(200);
            } catch (InterruptedException e) {
                return;
            }
        }
    }

    static void printProgress() {
        System.out.println(System.currentTimeMillis() + " " + acked + " " + read + " " + failed);
        System.out.flush();
    }
}
