// Writes a log in formats 0 and 1 with Kafka's own classes, and the records that Kafka reads from it.
//
//   java -cp 'kafka-clients.jar:lz4-java.jar:snappy-java.jar:slf4j-api.jar' OldFormats.java tests/broker/mirror/old_formats

import java.io.FileOutputStream;
import java.io.PrintStream;
import java.nio.ByteBuffer;
import java.util.List;
import org.apache.kafka.common.compress.Compression;
import org.apache.kafka.common.record.TimestampType;
import org.apache.kafka.common.record.internal.MemoryRecords;
import org.apache.kafka.common.utils.Utils;

public class OldFormats {
    static final long TIME = 1_500_000_000_000L;

    public static void main(String[] args) throws Exception {
        try (var log = new FileOutputStream(args[0] + ".bin"); var lines = new PrintStream(args[0] + ".txt")) {
            long offset = 0;
            for (var type : TimestampType.values()) {
                for (var codec : List.of("none", "gzip", "snappy", "lz4")) {
                    var records = write(type, codec, offset);
                    offset += 10;
                    log.write(Utils.toArray(records.buffer()));
                    for (var record : records.records()) {
                        lines.printf("%d %d %b %s %s%n", record.offset(), record.timestamp(),
                            record.hasTimestampType(TimestampType.LOG_APPEND_TIME), text(record.key()), text(record.value()));
                    }
                }
            }
        }
    }

    /** Has gaps, as after log cleaning. */
    static MemoryRecords write(TimestampType type, String codec, long offset) {
        byte magic = (byte) (type == TimestampType.NO_TIMESTAMP_TYPE ? 0 : 1);
        var builder = MemoryRecords.builder(ByteBuffer.allocate(1024), magic, Compression.of(codec).build(), type, offset, TIME + 99);
        builder.appendWithOffset(offset + 1, TIME + 5, "key".getBytes(), codec.getBytes());
        builder.appendWithOffset(offset + 2, TIME + 9, null, new byte[0]);
        builder.appendWithOffset(offset + 6, TIME, "deleted".getBytes(), null);
        return builder.build();
    }

    static String text(ByteBuffer bytes) {
        return bytes == null ? "null" : "'" + Utils.utf8(bytes) + "'";
    }
}
