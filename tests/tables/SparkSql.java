import java.util.Scanner;
import org.apache.spark.sql.SparkSession;

/** Runs each line of the input, and prints its rows as a line of JSON. Arguments: the warehouse `dir`, the URL of the catalog `rest`. */
public class SparkSql {
    public static void main(String[] args) {
        var spark = SparkSession.builder().master("local[1]")
            .config("spark.ui.enabled", false).config("spark.driver.host", "127.0.0.1").config("spark.sql.shuffle.partitions", 1)
            .config("spark.sql.extensions", "org.apache.iceberg.spark.extensions.IcebergSparkSessionExtensions").getOrCreate();
        for (var catalog : new String[][] {{"dir", "hadoop", "warehouse", args[0]}, {"rest", "rest", "uri", args[1]}}) {
            var prefix = "spark.sql.catalog." + catalog[0];
            spark.conf().set(prefix, "org.apache.iceberg.spark.SparkCatalog");
            spark.conf().set(prefix + ".type", catalog[1]);
            spark.conf().set(prefix + "." + catalog[2], catalog[3]);
            spark.conf().set(prefix + ".cache-enabled", false);
        }
        for (var lines = new Scanner(System.in); lines.hasNextLine(); ) {
            try {
                System.out.println(spark.sql(lines.nextLine()).collectAsList().stream().map(row -> row.json()).toList());
            } catch (Exception e) {
                System.out.println(e.toString().replace('\n', ' '));
            }
        }
    }
}
