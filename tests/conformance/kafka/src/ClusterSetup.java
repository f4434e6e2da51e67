package harness;

import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.TreeMap;
import org.apache.kafka.common.config.ConfigResource;
import org.apache.kafka.metadata.bootstrap.BootstrapMetadata;
import org.apache.kafka.server.common.Feature;
import org.apache.kafka.server.common.MetadataVersion;

/** Sets the feature levels and dynamic configs of a running cluster, and notes those that it refuses. */
final class ClusterSetup {
    private static final List<Feature> FEATURES =
        List.of(Feature.GROUP_VERSION, Feature.SHARE_VERSION, Feature.STREAMS_VERSION, Feature.TRANSACTION_VERSION);
    private static final ConfigResource ALL_BROKERS = new ConfigResource(ConfigResource.Type.BROKER, "");

    private final Cluster cluster;
    private final BootstrapMetadata bootstrap;
    private final Map<String, String> sentConfigs = new TreeMap<>();
    private boolean hasSetFeatures;

    ClusterSetup(Cluster cluster, BootstrapMetadata bootstrap) {
        this.cluster = cluster;
        this.bootstrap = bootstrap;
    }

    /** Sends each value once, so that the restart of a broker does not undo what the test has changed. */
    synchronized void apply(Requests requests, Map<String, String> configs) throws Exception {
        if (!hasSetFeatures) {
            hasSetFeatures = true;
            setFeatures(requests);
        }
        Map<String, String> changed = new TreeMap<>(configs);
        changed.entrySet().removeAll(sentConfigs.entrySet());
        sentConfigs.putAll(changed);
        if (!changed.isEmpty()) {
            setConfigs(requests, changed);
        }
    }

    private void setFeatures(Requests requests) throws Exception {
        if (bootstrap.metadataVersion().isLessThan(MetadataVersion.latestProduction())) {
            cluster.notes.add("unsupported metadata.version=" + bootstrap.metadataVersion());
        }
        for (Feature feature : FEATURES) {
            String name = feature.featureName();
            short wanted = bootstrap.featureLevel(name);
            short actual = requests.featureLevel(name);
            // A test that asks for nothing keeps Milepost's level, which can be that of a later Kafka.
            boolean isDefault = wanted == feature.defaultLevel(MetadataVersion.latestTesting());
            if (actual == wanted || (isDefault && actual > wanted)) {
                continue;
            }
            if (!requests.setFeatureLevel(name, wanted, wanted < actual)) {
                cluster.notes.add("refused " + name + "=" + wanted);
                continue;
            }
            for (Broker broker : cluster.running()) {
                Wait.until("all brokers have " + name, () -> broker.requests.featureLevel(name) == wanted);
            }
        }
    }

    private void setConfigs(Requests requests, Map<String, String> wanted) throws Exception {
        Set<String> accepted = Settings.acceptedPart(wanted, part -> requests.setConfigs(ALL_BROKERS, part)).keySet();
        for (Broker broker : cluster.running()) {
            Wait.until("all brokers have " + accepted,
                () -> broker.requests.ownConfigs(ALL_BROKERS).keySet().containsAll(accepted));
        }
        Map<String, String> described = requests.ownConfigs(ALL_BROKERS);
        wanted.forEach((name, value) -> {
            if (!accepted.contains(name)) {
                cluster.notes.add("refused " + name + "=" + value);
            } else if (described.get(name) == null) {
                // A broker stores a config with an unknown name, but hides its value.
                cluster.notes.add("unsupported " + name + "=" + value);
            }
        });
    }
}
