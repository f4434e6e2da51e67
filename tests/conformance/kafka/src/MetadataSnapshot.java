package harness;

import java.io.IOException;
import java.io.UncheckedIOException;
import java.util.List;
import java.util.Properties;
import org.apache.kafka.common.config.ConfigResource;
import org.apache.kafka.common.message.MetadataResponseData;
import org.apache.kafka.common.metadata.PartitionRecord;
import org.apache.kafka.common.metadata.RegisterBrokerRecord;
import org.apache.kafka.common.metadata.TopicRecord;
import org.apache.kafka.common.utils.Utils;
import org.apache.kafka.image.MetadataDelta;
import org.apache.kafka.image.MetadataImage;
import org.apache.kafka.image.MetadataProvenance;
import org.apache.kafka.metadata.KRaftMetadataCache;
import org.apache.kafka.server.common.KRaftVersion;

/** Kafka's metadata cache, filled from a Metadata response. */
final class MetadataSnapshot extends KRaftMetadataCache {
    /** The names of the client listener in the Java and in the Scala harness. */
    private static final List<String> LISTENERS = List.of("EXTERNAL", "PLAINTEXT");

    private final Requests requests;

    MetadataSnapshot(Broker broker, MetadataResponseData metadata) {
        super(broker.id, () -> KRaftVersion.KRAFT_VERSION_0);
        requests = broker.requests;
        MetadataDelta delta = new MetadataDelta.Builder().setImage(MetadataImage.EMPTY).build();
        metadata.brokers().forEach(listed -> addBroker(delta, listed));
        metadata.topics().stream().filter(topic -> topic.errorCode() == 0).forEach(topic -> addTopic(delta, topic));
        setImage(delta.apply(MetadataProvenance.EMPTY));
    }

    @Override
    public Properties topicConfig(String topic) {
        try {
            return Utils.mkProperties(requests.ownConfigs(new ConfigResource(ConfigResource.Type.TOPIC, topic)));
        } catch (IOException error) {
            throw new UncheckedIOException(error);
        }
    }

    private static void addBroker(MetadataDelta delta, MetadataResponseData.MetadataResponseBroker broker) {
        var record = new RegisterBrokerRecord().setBrokerId(broker.nodeId()).setRack(broker.rack()).setFenced(false);
        for (String listener : LISTENERS) {
            record.endPoints().add(new RegisterBrokerRecord.BrokerEndpoint()
                .setName(listener).setHost(broker.host()).setPort(broker.port()));
        }
        delta.replay(record);
    }

    private static void addTopic(MetadataDelta delta, MetadataResponseData.MetadataResponseTopic topic) {
        delta.replay(new TopicRecord().setName(topic.name()).setTopicId(topic.topicId()));
        for (var partition : topic.partitions()) {
            delta.replay(new PartitionRecord()
                .setTopicId(topic.topicId()).setPartitionId(partition.partitionIndex())
                .setLeader(partition.leaderId()).setLeaderEpoch(partition.leaderEpoch())
                .setReplicas(partition.replicaNodes()).setIsr(partition.isrNodes()));
        }
    }
}
