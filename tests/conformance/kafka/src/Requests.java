package harness;

import java.io.DataInputStream;
import java.io.IOException;
import java.net.Socket;
import java.nio.ByteBuffer;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.TreeMap;
import org.apache.kafka.clients.admin.FeatureUpdate;
import org.apache.kafka.common.IsolationLevel;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.config.ConfigResource;
import org.apache.kafka.common.message.DescribeConfigsRequestData;
import org.apache.kafka.common.message.DescribeProducersRequestData;
import org.apache.kafka.common.message.DescribeProducersResponseData;
import org.apache.kafka.common.message.IncrementalAlterConfigsRequestData;
import org.apache.kafka.common.message.ListOffsetsRequestData;
import org.apache.kafka.common.message.MetadataResponseData;
import org.apache.kafka.common.message.UpdateFeaturesRequestData;
import org.apache.kafka.common.protocol.Errors;
import org.apache.kafka.common.requests.AbstractRequest;
import org.apache.kafka.common.requests.AbstractResponse;
import org.apache.kafka.common.requests.ApiVersionsRequest;
import org.apache.kafka.common.requests.ApiVersionsResponse;
import org.apache.kafka.common.requests.DescribeConfigsRequest;
import org.apache.kafka.common.requests.DescribeConfigsResponse;
import org.apache.kafka.common.requests.DescribeProducersRequest;
import org.apache.kafka.common.requests.DescribeProducersResponse;
import org.apache.kafka.common.requests.IncrementalAlterConfigsRequest;
import org.apache.kafka.common.requests.ListOffsetsRequest;
import org.apache.kafka.common.requests.ListOffsetsResponse;
import org.apache.kafka.common.requests.MetadataRequest;
import org.apache.kafka.common.requests.MetadataResponse;
import org.apache.kafka.common.requests.RequestHeader;
import org.apache.kafka.common.requests.UpdateFeaturesRequest;

/** The requests of the harness to one broker. An admin client would cost more, and choose the broker itself. */
record Requests(int port) {
    private static final int TIMEOUT_MS = 30_000;

    MetadataResponseData metadata() throws IOException {
        MetadataResponse response = send(MetadataRequest.Builder.allTopics().build((short) 12));
        return response.data();
    }

    short featureLevel(String name) throws IOException {
        ApiVersionsResponse response = send(new ApiVersionsRequest.Builder().build((short) 3));
        var feature = response.data().finalizedFeatures().find(name);
        return feature == null ? 0 : feature.maxVersionLevel();
    }

    /** Returns whether the broker has accepted the level. */
    boolean setFeatureLevel(String name, short level, boolean isDowngrade) throws IOException {
        var type = isDowngrade ? FeatureUpdate.UpgradeType.SAFE_DOWNGRADE : FeatureUpdate.UpgradeType.UPGRADE;
        var data = new UpdateFeaturesRequestData().setTimeoutMs(TIMEOUT_MS);
        data.featureUpdates().add(new UpdateFeaturesRequestData.FeatureUpdateKey()
            .setFeature(name).setMaxVersionLevel(level).setUpgradeType(type.code()));
        return isSuccess(send(new UpdateFeaturesRequest(data, (short) 1)));
    }

    /** Returns whether the broker has accepted all configs. Otherwise it has set none. */
    boolean setConfigs(ConfigResource resource, Map<String, String> configs) throws IOException {
        var changes = new IncrementalAlterConfigsRequestData.AlterConfigsResource()
            .setResourceType(resource.type().id()).setResourceName(resource.name());
        configs.forEach((name, value) -> changes.configs().add(
            new IncrementalAlterConfigsRequestData.AlterableConfig().setName(name).setValue(value)));
        var data = new IncrementalAlterConfigsRequestData();
        data.resources().add(changes);
        return isSuccess(send(new IncrementalAlterConfigsRequest(data, (short) 1)));
    }

    /** The configs of a topic or of all brokers, without inherited ones. A hidden value is null. */
    Map<String, String> ownConfigs(ConfigResource resource) throws IOException {
        var data = new DescribeConfigsRequestData();
        data.resources().add(new DescribeConfigsRequestData.DescribeConfigsResource()
            .setResourceType(resource.type().id()).setResourceName(resource.name()).setConfigurationKeys(null));
        DescribeConfigsResponse response = send(new DescribeConfigsRequest(data, (short) 4));
        var source = resource.type() == ConfigResource.Type.TOPIC
            ? DescribeConfigsResponse.ConfigSource.TOPIC_CONFIG
            : DescribeConfigsResponse.ConfigSource.DYNAMIC_DEFAULT_BROKER_CONFIG;
        Map<String, String> configs = new TreeMap<>();
        for (var config : response.data().results().get(0).configs()) {
            if (config.configSource() == source.id()) {
                configs.put(config.name(), config.value());
            }
        }
        return configs;
    }

    /** Returns -1 after an error, so that a test that waits for an offset continues to wait. */
    long offset(TopicPartition partition, long timestamp) throws IOException {
        var topic = new ListOffsetsRequestData.ListOffsetsTopic().setName(partition.topic());
        topic.partitions().add(new ListOffsetsRequestData.ListOffsetsPartition()
            .setPartitionIndex(partition.partition()).setTimestamp(timestamp));
        var builder = ListOffsetsRequest.Builder.forConsumer(false, IsolationLevel.READ_UNCOMMITTED);
        ListOffsetsResponse response = send(builder.setTargetTimes(List.of(topic)).build((short) 7));
        return response.topics().get(0).partitions().get(0).offset();
    }

    List<DescribeProducersResponseData.ProducerState> producers(TopicPartition partition) throws IOException {
        var builder = new DescribeProducersRequest.Builder(new DescribeProducersRequestData());
        builder.addTopic(partition.topic()).partitionIndexes().add(partition.partition());
        DescribeProducersResponse response = send(builder.build((short) 0));
        var result = response.data().topics().get(0).partitions().get(0);
        Errors.forCode(result.errorCode()).maybeThrow();
        return result.activeProducers();
    }

    private static boolean isSuccess(AbstractResponse response) {
        return Set.of(Errors.NONE).containsAll(response.errorCounts().keySet());
    }

    @SuppressWarnings("unchecked")
    private <T extends AbstractResponse> T send(AbstractRequest request) throws IOException {
        var header = new RequestHeader(request.apiKey(), request.version(), "harness", 1);
        ByteBuffer body = request.serializeWithHeader(header);
        ByteBuffer frame = ByteBuffer.allocate(Integer.BYTES + body.remaining()).putInt(body.remaining()).put(body);
        try (var socket = new Socket(Ports.HOST, port)) {
            socket.setSoTimeout(TIMEOUT_MS);
            socket.getOutputStream().write(frame.array());
            var input = new DataInputStream(socket.getInputStream());
            return (T) AbstractResponse.parseResponse(ByteBuffer.wrap(input.readNBytes(input.readInt())), header);
        }
    }
}
