import io.debezium.engine.DebeziumEngine;
import io.debezium.engine.format.Json;
import java.io.IOException;
import java.io.UncheckedIOException;
import java.util.Map;
import java.util.Properties;
import java.util.concurrent.ExecutionException;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.serialization.StringSerializer;

/** Writes the changes of the database at PGHOST and PGPORT to the topics shop.SCHEMA.TABLE, until SIGTERM. Argument: BOOTSTRAP. */
public class DebeziumCapture {
    public static void main(String[] arguments) {
        String bootstrap = arguments[0];
        var producer = new KafkaProducer<>(Map.of("bootstrap.servers", bootstrap), new StringSerializer(), new StringSerializer());
        var engine = DebeziumEngine.create(Json.class).using(settings(bootstrap)).notifying((events, committer) -> {
            var acknowledgements = events.stream()
                    .map(event -> producer.send(new ProducerRecord<>(event.destination(), event.key(), event.value())))
                    .toList();
            try {
                for (var acknowledgement : acknowledgements) acknowledgement.get();
            } catch (ExecutionException error) {
                throw new IllegalStateException(error);
            }
            for (var event : events) committer.markProcessed(event);
            committer.markBatchFinished();
            if (!events.isEmpty()) System.out.println(events.size());
        }).build();
        Runtime.getRuntime().addShutdownHook(new Thread(() -> {
            try {
                engine.close();
            } catch (IOException error) {
                throw new UncheckedIOException(error);
            }
        }));
        engine.run();
        System.exit(1);
    }

    static Properties settings(String bootstrap) {
        var settings = new Properties();
        settings.put("name", "shop");
        settings.put("topic.prefix", "shop");
        settings.put("connector.class", "io.debezium.connector.postgresql.PostgresConnector");
        settings.put("plugin.name", "pgoutput");
        settings.put("database.hostname", System.getenv("PGHOST"));
        settings.put("database.port", System.getenv("PGPORT"));
        settings.put("database.user", System.getenv("PGUSER"));
        settings.put("database.dbname", System.getenv("PGDATABASE"));
        settings.put("converter.schemas.enable", "false");
        settings.put("bootstrap.servers", bootstrap);
        settings.put("offset.storage", "org.apache.kafka.connect.storage.KafkaOffsetBackingStore");
        settings.put("offset.storage.topic", "shop-offsets");
        settings.put("offset.storage.partitions", "1");
        settings.put("offset.storage.replication.factor", "3");
        settings.put("offset.flush.interval.ms", "0");
        settings.put("offset.flush.timeout.ms", "120000");
        return settings;
    }
}
