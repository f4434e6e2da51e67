import java.time.Duration;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.Callable;
import java.util.regex.Pattern;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;

/**
 * The clients of load.py, in Java and with default timeouts. Prints each event as a line. Writes until its input ends.
 *
 * <p>usage: Clients BOOTSTRAP BROKERS
 */
public class Clients {
    static String bootstrap;
    static int brokers;
    static volatile boolean isStopping;

    public static void main(String[] arguments) throws Exception {
        bootstrap = arguments[0];
        brokers = Integer.parseInt(arguments[1]);
        for (String zone : List.of("az1", "az2", "az3")) {
            List.of("regional", "journal", "txn").forEach(kind -> start(() -> produce(zone, kind)));
            start(() -> consume(zone));
        }
        System.in.readAllBytes();
        isStopping = true;
    }

    static void start(Callable<Void> work) {
        new Thread(() -> {
            try {
                work.call();
            } catch (Exception e) {
                System.out.println("error " + e);
            }
        }).start();
    }

    static Map<String, Object> config(String zone, String name, Map<String, Object> more) {
        Map<String, Object> config = new HashMap<>(more);
        config.putAll(Map.of("bootstrap.servers", bootstrap, "client.id", name + ",zone=" + zone));
        return config;
    }

    static Void produce(String zone, String kind) throws Exception {
        boolean hasTransactions = kind.equals("txn");
        var config = config(zone, kind, hasTransactions ? Map.of("transactional.id", "java-" + zone) : Map.of());
        try (var producer = new KafkaProducer<>(config, new StringSerializer(), new StringSerializer())) {
            if (hasTransactions) {
                producer.initTransactions();
            }
            for (int number = 0; !isStopping; number++) {
                String value = "java-" + zone + " " + kind + " " + number;
                var record = new ProducerRecord<String, String>(kind + (number % brokers + 1), 0, null, value);
                System.out.println("begin " + value);
                if (hasTransactions) {
                    producer.beginTransaction();
                    producer.send(record);
                    producer.commitTransaction();
                    System.out.println("committed " + value);
                } else {
                    producer.send(record, (stored, e) -> System.out.println(e == null ? "acknowledged " + value : "error " + e));
                }
                Thread.sleep(hasTransactions ? 1500 : 500);
            }
        }
        return null;
    }

    static Void consume(String zone) {
        var config = config(zone, "group", Map.of("group.id", "java-" + zone, "auto.offset.reset", "earliest"));
        try (var consumer = new KafkaConsumer<>(config, new StringDeserializer(), new StringDeserializer())) {
            consumer.subscribe(Pattern.compile("(regional|journal).*"));
            while (!isStopping) {
                consumer.poll(Duration.ofSeconds(1)).forEach(record -> System.out.println("read java-" + zone + " " + record.value()));
            }
        }
        return null;
    }
}
