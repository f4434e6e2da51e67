package harness;

import java.util.Collection;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.stream.Collectors;
import java.util.stream.IntStream;
import org.apache.kafka.clients.admin.NewTopic;

/** Milepost keeps three replicas unless they are assigned. So tests that need single replicas get a round-robin assignment. */
public final class Assignments {
    private static final int BROKERS = 3;
    private static final Set<String> TESTS = Set.of(
        "testBumpTransactionalEpochWithTV2Disabled",
        "testBumpTransactionalEpochWithTV2Enabled",
        "testDescribeConsumerGroupWithoutLeaders",
        "testDescribeUnavailablePartitions",
        "testDescribeUnderReplicatedPartitionsWhenReassignmentIsInProgress",
        "testResetOffsetsWithPartitionNoneLeader");

    public static Collection<NewTopic> adapt(Collection<NewTopic> topics) {
        boolean needsSingleReplicas =
            StackWalker.getInstance().walk(frames -> frames.anyMatch(frame -> TESTS.contains(frame.getMethodName())));
        return needsSingleReplicas ? topics.stream().map(Assignments::assign).toList() : topics;
    }

    private static NewTopic assign(NewTopic topic) {
        if (topic.replicationFactor() != 1) {
            return topic;
        }
        Map<Integer, List<Integer>> replicas =
            IntStream.range(0, topic.numPartitions()).boxed().collect(Collectors.toMap(index -> index, index -> List.of(index % BROKERS)));
        return new NewTopic(topic.name(), replicas).configs(topic.configs());
    }
}
