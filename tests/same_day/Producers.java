import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.util.HashMap;
import java.util.Map;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.serialization.StringSerializer;

/** The producers of Java. clients.py describes the input and the output. */
public class Producers {
    /** Each producer has a thread, because `send` can block. */
    record Sender(KafkaProducer<String, String> producer, ExecutorService thread) {}

    public static void main(String[] arguments) {
        Map<String, Sender> senders = new HashMap<>();
        new BufferedReader(new InputStreamReader(System.in)).lines().forEach(line -> {
            String[] words = line.split(" ");
            Sender sender = senders.computeIfAbsent(words[0], clientId -> connect(arguments[0], clientId));
            String id = words[2];
            var record = new ProducerRecord<String, String>(words[1], id + " ".repeat(Integer.parseInt(words[3])));
            sender.thread.execute(() -> sender.producer.send(record, (stored, error) ->
                System.out.println(id + " " + (error == null ? "ok" : error.getClass().getSimpleName()))));
        });
        System.exit(0);
    }

    static Sender connect(String bootstrap, String clientId) {
        Map<String, Object> config = Map.of("bootstrap.servers", bootstrap, "client.id", clientId);
        return new Sender(new KafkaProducer<>(config, new StringSerializer(), new StringSerializer()), Executors.newSingleThreadExecutor());
    }
}
