import org.apache.spark.sql.SparkSession;
import org.apache.spark.sql.streaming.Trigger;

/** Copies the distinct committed values of `numbers` to `distinct`. Arguments: BOOTSTRAP DIRECTORY. */
public class SparkDistinct {
    public static void main(String[] arguments) throws Exception {
        String bootstrap = arguments[0];
        String directory = arguments[1];
        var spark = SparkSession.builder()
                .master("local[2]")
                .config("spark.ui.enabled", false)
                .config("spark.sql.shuffle.partitions", 2)
                .config("spark.sql.warehouse.dir", directory + "/warehouse")
                .getOrCreate();
        spark.readStream()
                .format("kafka")
                .option("kafka.bootstrap.servers", bootstrap)
                .option("kafka.isolation.level", "read_committed")
                .option("subscribe", "numbers")
                .option("startingOffsets", "earliest")
                .option("maxOffsetsPerTrigger", 2000)
                .load()
                .select("value")
                .dropDuplicates()
                .writeStream()
                .format("kafka")
                .option("kafka.bootstrap.servers", bootstrap)
                .option("topic", "distinct")
                .option("checkpointLocation", directory + "/checkpoint")
                .trigger(Trigger.ProcessingTime("1 second"))
                .start()
                .awaitTermination();
    }
}
