package harness;

import java.util.Map;
import java.util.TreeMap;
import java.util.function.Predicate;
import java.util.regex.Pattern;
import org.apache.kafka.server.config.AbstractKafkaConfig;

/** Translates the properties of a Kafka broker. In the patterns, `*` is any text and `(a|b)` a choice. */
final class Settings {
    private static final Map<String, String> RENAMED_FLAGS = Map.of(
        "auto.create.topics.enable", "auto-create-topics",
        "broker.rack", "zone",
        "offsets.topic.num.partitions", "offsets-topic-partitions",
        "transaction.state.log.num.partitions", "transaction-topic-partitions");

    /** Flags with Kafka's name, except for the unit. They take precedence over DYNAMIC. */
    private static final Predicate<String> FLAGS = anyOf(
        "allow.everyone.if.no.acl.found",
        "connections.max.idle.ms",
        "default.replication.factor",
        "group.(initial.rebalance.delay.ms|(min|max).session.timeout.ms|max.size)",
        "group.(consumer|share).(session.timeout.ms|heartbeat.interval.ms|max.size)",
        "group.consumer.(assignors|migration.policy)",
        "group.share.(record.lock.duration.ms|delivery.count.limit|partition.max.record.locks)",
        "message.max.bytes",
        "num.partitions",
        "super.users",
        "transaction.max.timeout.ms",
        "transactional.id.expiration.ms");

    /** Set for the whole cluster. Tests can see and reset them, so a value that is Kafka's default is left out. */
    private static final Predicate<String> DYNAMIC = anyOf(
        "compression.type",
        "delete.topic.enable",
        "errors.deadletterqueue.*",
        "fetch.max.bytes",
        "group.(consumer|share).(min|max).*",
        "group.*.(assignment.interval.ms|assignor.offload.enable)",
        "group.streams.*",
        "log.(cleanup.policy|message.timestamp.*|retention.ms|retention.bytes)",
        "min.insync.replicas",
        "offset.metadata.max.bytes");

    /** Not worth a note: Broker handles them, or they tune Kafka's implementation. */
    private static final Predicate<String> IGNORED = anyOf(
        "(node|broker).id", "process.roles", "*listener*", "*log.(dir|dirs)", "controlled.shutdown.*",
        "controller.*", "security.inter.*", "server.max.*", "unstable.*", "*threads", "replica.socket.*",
        "log.(cleaner.dedupe|segment.delete|initial).*", "*.(topic|log).(replication.factor|min.isr)",
        "share.coordinator.*", "group.share.persister.*", "group.coordinator.append.*");

    /** Their values can be Java classes. */
    private static final Predicate<String> PLUGINS = anyOf(
        "(authorizer|principal|*policy|client.quota|remote.log)*class*", "metric.reporters", "group.*.assignors");

    private static final Map<String, Object> KAFKA_DEFAULTS = AbstractKafkaConfig.CONFIG_DEF.defaultValues();

    final Map<String, String> flags = new TreeMap<>();
    final Map<String, String> dynamic = new TreeMap<>();
    final Map<String, String> unsupported = new TreeMap<>();

    interface Check {
        boolean accepts(Map<String, String> settings) throws Exception;
    }

    Settings(Map<String, Object> ofController, Map<String, Object> ofBroker) {
        Map<String, Object> properties = new TreeMap<>(ofController);
        properties.putAll(ofBroker);
        properties.forEach((name, value) -> add(name, String.valueOf(value)));
    }

    /** Leaves out the settings that the check refuses. */
    static Map<String, String> acceptedPart(Map<String, String> wanted, Check check) throws Exception {
        if (wanted.isEmpty() || check.accepts(wanted)) {
            return wanted;
        }
        Map<String, String> accepted = new TreeMap<>();
        int countBefore;
        // In several passes, because a value can need a bound that comes after it.
        do {
            countBefore = accepted.size();
            for (String name : wanted.keySet()) {
                boolean isNew = accepted.put(name, wanted.get(name)) == null;
                if (isNew && !check.accepts(accepted)) {
                    accepted.remove(name);
                }
            }
        } while (accepted.size() > countBefore);
        return accepted;
    }

    private void add(String name, String value) {
        if (name.equals("listener.security.protocol.map") && value.matches(".*(SSL|SASL).*")) {
            throw new NeedsInternals("JAAS files or keystores");
        } else if (value.endsWith(".StandardAuthorizer")) {
            flags.put("authorizer", "acl");
        } else if (PLUGINS.test(name) && value.contains(".")) {
            throw new NeedsInternals("the plugin " + value);
        } else if (RENAMED_FLAGS.containsKey(name)) {
            flags.put(RENAMED_FLAGS.get(name), value);
        } else if (FLAGS.test(name)) {
            flags.put(name.replaceFirst("\\.ms$", "").replace('.', '-'), name.endsWith(".ms") ? value + "ms" : value);
        } else if (!value.equals(String.valueOf(KAFKA_DEFAULTS.get(name)))) {
            if (DYNAMIC.test(name)) {
                dynamic.put(name, value);
            } else if (!IGNORED.test(name)) {
                unsupported.put(name, value);
            }
        }
    }

    private static Predicate<String> anyOf(String... patterns) {
        return Pattern.compile(String.join("|", patterns).replace(".", "\\.").replace("*", ".*")).asMatchPredicate();
    }
}
