package harness;

import java.io.File;
import java.io.IOException;
import java.util.List;
import java.util.Map;
import java.util.Properties;
import java.util.concurrent.CompletableFuture;
import java.util.function.Function;
import java.util.stream.Collectors;
import kafka.log.LogManager;
import kafka.network.SocketServer;
import kafka.server.KafkaApis;
import kafka.server.ReplicaManager;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.Uuid;
import org.apache.kafka.common.message.MetadataResponseData;
import org.apache.kafka.common.utils.Utils;
import org.apache.kafka.controller.Controller;
import org.apache.kafka.controller.ResultOrError;
import org.apache.kafka.coordinator.group.GroupCoordinator;
import org.apache.kafka.metadata.KRaftMetadataCache;
import org.apache.kafka.server.BrokerLifecycleManager;
import scala.Option;
import scala.jdk.javaapi.CollectionConverters;

/** The parts of Kafka's servers that tests read and that requests can supply. The names are Kafka's accessors. */
public final class Internals {
    private final Broker broker;
    private volatile MetadataResponseData lastMetadata = new MetadataResponseData();

    Internals(Broker broker) {
        this.broker = broker;
    }

    public SocketServer socketServer() {
        return StandIn.of(SocketServer.class, Map.of("boundPort", arguments -> broker.port));
    }

    /** A stopped broker keeps its last metadata, as in Kafka. */
    public KRaftMetadataCache metadataCache() throws IOException {
        if (broker.isRunning()) {
            lastMetadata = broker.requests.metadata();
        }
        return new MetadataSnapshot(broker, lastMetadata);
    }

    public KafkaApis dataPlaneRequestProcessor() {
        return StandIn.of(KafkaApis.class, Map.of(
            "brokerId", arguments -> broker.id,
            "clusterId", arguments -> broker.cluster.id,
            "metadataCache", arguments -> metadataCache(),
            "isConsumerGroupProtocolEnabled", arguments -> true));
    }

    public BrokerLifecycleManager lifecycleManager() {
        return StandIn.of(BrokerLifecycleManager.class, Map.of("initialUnfenceFuture", arguments -> completed(null)));
    }

    public GroupCoordinator groupCoordinator() {
        Properties configs = Utils.mkProperties(Map.of("cleanup.policy", "compact"));
        return StandIn.of(GroupCoordinator.class, Map.of("groupMetadataTopicConfigs", arguments -> configs));
    }

    public ReplicaManager replicaManager() {
        return StandIn.of(ReplicaManager.class, Map.of(
            "onlinePartition", arguments -> replica(arguments[0]).map(Replica::partition),
            "localLog", arguments -> replica(arguments[0]).map(Replica::log)));
    }

    public LogManager logManager() {
        List<File> directories = broker.config.logDirs().stream().map(File::new).toList();
        return StandIn.of(LogManager.class, Map.of(
            "getLog", arguments -> replica(arguments[0]).map(Replica::log),
            "liveLogDirs", arguments -> CollectionConverters.asScala(directories).toList()));
    }

    public Controller controller() {
        return StandIn.of(Controller.class, Map.of(
            "waitForReadyBrokers", arguments -> completed(null),
            "findAllTopicIds", arguments -> completed(topicIds(id -> id)),
            "findTopicIds", arguments -> completed(topicIds(ResultOrError::of))));
    }

    private Option<Replica> replica(Object partition) throws IOException {
        return Replica.find(broker, (TopicPartition) partition);
    }

    private Map<String, Object> topicIds(Function<Uuid, Object> wrap) throws IOException {
        return broker.requests.metadata().topics().stream()
            .collect(Collectors.toMap(topic -> topic.name(), topic -> wrap.apply(topic.topicId())));
    }

    private static CompletableFuture<Object> completed(Object value) {
        return CompletableFuture.completedFuture(value);
    }
}
