import java.nio.file.Files;
import java.nio.file.Path;
import org.apache.flink.api.common.eventtime.WatermarkStrategy;
import org.apache.flink.api.common.serialization.SimpleStringSchema;
import org.apache.flink.api.common.state.ValueStateDescriptor;
import org.apache.flink.api.common.typeinfo.Types;
import org.apache.flink.connector.base.DeliveryGuarantee;
import org.apache.flink.connector.kafka.sink.KafkaRecordSerializationSchema;
import org.apache.flink.connector.kafka.sink.KafkaSink;
import org.apache.flink.connector.kafka.sink.TransactionNamingStrategy;
import org.apache.flink.connector.kafka.source.KafkaSource;
import org.apache.flink.runtime.state.StateSnapshotContext;
import org.apache.flink.streaming.api.environment.StreamExecutionEnvironment;
import org.apache.flink.streaming.api.operators.AbstractStreamOperator;
import org.apache.flink.streaming.api.operators.OneInputStreamOperator;
import org.apache.flink.streaming.runtime.streamrecord.StreamRecord;
import org.apache.flink.util.ParameterTool;

/** Reads numbers from NAME-in, and writes each to NAME-out with the count of its key. flink_job.py has the arguments. */
public class FlinkCount {
    public static void main(String[] arguments) throws Exception {
        var options = ParameterTool.fromArgs(arguments);
        String name = options.get("name");
        int keys = options.getInt("keys");
        var source = KafkaSource.<String>builder()
                .setBootstrapServers(options.get("bootstrap"))
                .setTopics(name + "-in")
                .setGroupId(name)
                .setValueOnlyDeserializer(new SimpleStringSchema())
                .build();
        var sink = KafkaSink.<String>builder()
                .setBootstrapServers(options.get("bootstrap"))
                .setRecordSerializer(KafkaRecordSerializationSchema.builder()
                        .setTopic(name + "-out")
                        .setKeySerializationSchema(new SimpleStringSchema())
                        .setValueSerializationSchema(new SimpleStringSchema())
                        .build())
                .setDeliveryGuarantee(DeliveryGuarantee.EXACTLY_ONCE)
                .setTransactionalIdPrefix(name)
                .setTransactionNamingStrategy(TransactionNamingStrategy.valueOf(options.get("naming")))
                .setProperty("transaction.timeout.ms", "900000")
                .build();
        var flink = StreamExecutionEnvironment.createLocalEnvironment(options.getConfiguration());
        flink.fromSource(source, WatermarkStrategy.noWatermarks(), "source").uid("source")
                .keyBy(number -> Integer.parseInt(number) % keys, Types.INT)
                .transform("count", Types.STRING, new Count(options.get("hold-file"))).uid("count")
                .sinkTo(sink).uid(options.get("sink-uid"));
        flink.execute(name);
        // The REST server would wait until the result of a savepoint is requested.
        System.exit(0);
    }

    static class Count extends AbstractStreamOperator<String> implements OneInputStreamOperator<String, String> {
        private final ValueStateDescriptor<Integer> counts = new ValueStateDescriptor<>("counts", Types.INT);
        private final String holdFile;

        Count(String holdFile) {
            this.holdFile = holdFile;
        }

        @Override
        public void processElement(StreamRecord<String> record) throws Exception {
            var count = getPartitionedState(counts);
            count.update(count.value() == null ? 1 : count.value() + 1);
            output.collect(record.replace(record.getValue() + " " + count.value()));
        }

        /** If the file exists, the checkpoint completes but is never committed: the sink runs in the thread that this blocks. */
        @Override
        public void snapshotState(StateSnapshotContext context) {
            if (Files.exists(Path.of(holdFile))) {
                getContainingTask().getMailboxExecutorFactory().createExecutor(0).execute(() -> Thread.sleep(Long.MAX_VALUE), "hold");
            }
        }
    }
}
