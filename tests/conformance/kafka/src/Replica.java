package harness;

import java.io.IOException;
import java.util.Map;
import java.util.TreeMap;
import kafka.cluster.Partition;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.requests.ListOffsetsRequest;
import org.apache.kafka.storage.internals.log.ProducerStateEntry;
import org.apache.kafka.storage.internals.log.ProducerStateManager;
import org.apache.kafka.storage.internals.log.UnifiedLog;
import scala.Option;

/** Kafka's objects for a replica on a broker. Offsets and producers are those that the leader returns. */
record Replica(Broker broker, TopicPartition id, int leaderId, int leaderEpoch) {
    static Option<Replica> find(Broker broker, TopicPartition id) throws IOException {
        var topic = broker.isRunning() ? broker.requests.metadata().topics().find(id.topic()) : null;
        if (topic != null) {
            for (var partition : topic.partitions()) {
                // In Milepost, the leader that clients see need not be among the replicas.
                boolean isHere = partition.leaderId() == broker.id || partition.replicaNodes().contains(broker.id);
                if (partition.partitionIndex() == id.partition() && isHere) {
                    return Option.apply(new Replica(broker, id, partition.leaderId(), partition.leaderEpoch()));
                }
            }
        }
        return Option.empty();
    }

    Partition partition() {
        return StandIn.of(Partition.class, Map.of(
            "getLeaderEpoch", arguments -> leaderEpoch,
            "leaderReplicaIdOpt", arguments -> Option.apply(leaderId),
            "leaderLogIfLocal", arguments -> Option.when(leaderId == broker.id, this::log)));
    }

    UnifiedLog log() {
        return StandIn.of(UnifiedLog.class, Map.of(
            "logStartOffset", arguments -> leader().offset(id, ListOffsetsRequest.EARLIEST_TIMESTAMP),
            "logEndOffset", arguments -> leader().offset(id, ListOffsetsRequest.LATEST_TIMESTAMP),
            "highWatermark", arguments -> leader().offset(id, ListOffsetsRequest.LATEST_TIMESTAMP),
            "producerStateManager", arguments -> producerStateManager()));
    }

    private ProducerStateManager producerStateManager() {
        return StandIn.of(ProducerStateManager.class, Map.of("activeProducers", arguments -> activeProducers()));
    }

    private Map<Long, ProducerStateEntry> activeProducers() throws IOException {
        Map<Long, ProducerStateEntry> entries = new TreeMap<>();
        for (var producer : leader().producers(id)) {
            entries.put(producer.producerId(), StandIn.of(ProducerStateEntry.class, Map.of(
                "producerId", arguments -> producer.producerId(),
                "producerEpoch", arguments -> (short) producer.producerEpoch())));
        }
        return entries;
    }

    private Requests leader() {
        Broker leader = broker.cluster.brokers.get(leaderId);
        return leader != null && leader.isRunning() ? leader.requests : broker.requests;
    }
}
