import java.util.Map;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.serialization.StringSerializer;

/** An idempotent producer, with Kafka's Java client. writer.py describes the arguments and the output. */
public class Writer {
    public static void main(String[] arguments) throws Exception {
        Map<String, Object> settings = Map.of("bootstrap.servers", arguments[0], "delivery.timeout.ms", 300_000);
        try (var producer = new KafkaProducer<>(settings, new StringSerializer(), new StringSerializer())) {
            for (int number = 0; ; number++) {
                String value = arguments[2] + "-" + number;
                producer.send(new ProducerRecord<>(arguments[1], 0, null, value)).get();
                System.out.println(value);
                Thread.sleep(100);
            }
        }
    }
}
