import java.time.Duration;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.ExecutionException;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.errors.AuthenticationException;
import org.apache.kafka.common.errors.AuthorizationException;
import org.apache.kafka.common.security.oauthbearer.JwtRetriever;
import org.apache.kafka.common.security.oauthbearer.OAuthBearerLoginCallbackHandler;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;

/**
 * Writes a record and reads it again, for tests/scenarios/secured_clients.sh, which describes the environment.
 *
 * <p>usage: Secured BOOTSTRAP TOPIC VALUE
 */
public class Secured {
    static final Duration PATIENCE = Duration.ofSeconds(30);

    public static void main(String[] arguments) throws Exception {
        String result;
        try {
            result = writeAndRead(settings(arguments[0]), arguments[1], arguments[2]);
        } catch (ExecutionException e) {
            result = refusal(e.getCause());
        } catch (RuntimeException e) {
            result = refusal(e);
        }
        System.out.println(result);
    }

    static String refusal(Throwable error) {
        return error instanceof AuthenticationException ? "not authenticated"
                : error instanceof AuthorizationException ? "not authorized" : "failed: " + error;
    }

    static String writeAndRead(Map<String, Object> settings, String topic, String value) throws Exception {
        long offset;
        try (var producer = new KafkaProducer<>(settings, new StringSerializer(), new StringSerializer())) {
            offset = producer.send(new ProducerRecord<>(topic, 0, null, value)).get().offset();
        }
        try (var consumer = new KafkaConsumer<>(settings, new StringDeserializer(), new StringDeserializer())) {
            var partition = new TopicPartition(topic, 0);
            consumer.assign(List.of(partition));
            consumer.seek(partition, offset);
            for (var record : consumer.poll(PATIENCE)) {
                return record.value().equals(value) ? "ok" : "read " + record.value();
            }
        }
        return "read nothing";
    }

    static Map<String, Object> settings(String bootstrap) {
        var environment = System.getenv();
        var settings = new HashMap<String, Object>();
        settings.put("bootstrap.servers", bootstrap);
        settings.put("security.protocol", environment.get("SECURITY_PROTOCOL"));
        settings.put("ssl.truststore.type", "PEM");
        settings.put("ssl.truststore.location", environment.get("SSL_CERT_FILE"));
        if (!environment.get("SSL_KEYSTORE").isEmpty()) {
            settings.put("ssl.keystore.type", "PEM");
            settings.put("ssl.keystore.location", environment.get("SSL_KEYSTORE"));
        }
        String mechanism = environment.get("SASL_MECHANISM");
        if (!mechanism.isEmpty()) {
            String module = switch (mechanism) {
                case "PLAIN" -> "plain.PlainLoginModule";
                case "OAUTHBEARER" -> "oauthbearer.OAuthBearerLoginModule";
                default -> "scram.ScramLoginModule";
            };
            settings.put("sasl.mechanism", mechanism);
            settings.put("sasl.jaas.config", String.format(
                    "org.apache.kafka.common.security.%s required username=\"%s\" password=\"%s\";",
                    module, environment.get("SASL_USERNAME"), environment.get("SASL_PASSWORD")));
            if (mechanism.equals("OAUTHBEARER")) {
                settings.put("sasl.login.callback.handler.class", OAuthBearerLoginCallbackHandler.class);
                settings.put("sasl.oauthbearer.jwt.retriever.class", TokenFromEnvironment.class);
            }
        }
        return settings;
    }

    /** Public, because the client creates it by reflection. */
    public static class TokenFromEnvironment implements JwtRetriever {
        @Override
        public String retrieve() {
            return System.getenv("SASL_OAUTH_TOKEN");
        }
    }
}
