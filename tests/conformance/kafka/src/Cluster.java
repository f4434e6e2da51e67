package harness;

import java.io.IOException;
import java.nio.file.Path;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.ConcurrentSkipListMap;
import java.util.concurrent.ConcurrentSkipListSet;
import kafka.server.ControllerServer;
import org.apache.kafka.common.utils.Utils;

/** The Milepost brokers of a test. Kafka's controller is constructed but never started; it supplies the settings. */
public final class Cluster {
    private static final Map<String, Cluster> BY_ID = new ConcurrentHashMap<>();

    final String id;
    final Job job = Job.current();
    final Path directory;
    final Map<String, Object> controllerSettings;
    final Map<Integer, Broker> brokers = new ConcurrentSkipListMap<>();
    /** How the cluster differs from the one that the test has asked for. */
    final Set<String> notes = new ConcurrentSkipListSet<>();
    final ClusterSetup setup;
    private volatile boolean closed;

    private Cluster(ControllerServer controller) {
        id = controller.clusterId();
        directory = Path.of(System.getProperty("java.io.tmpdir"), "milepost-" + id);
        controllerSettings = controller.config().originals();
        setup = new ClusterSetup(this, controller.bootstrapMetadata());
        job.clusters.add(this);
    }

    public static void register(ControllerServer controller) throws IOException {
        BY_ID.computeIfAbsent(controller.clusterId(), id -> new Cluster(controller));
        // The Scala harness waits for this port.
        controller.socketServerFirstBoundPortFuture().complete(Ports.refusing());
    }

    public static Cluster of(String id) {
        return BY_ID.get(id);
    }

    public Broker anyBroker() {
        return running().get(0);
    }

    List<Broker> running() {
        return brokers.values().stream().filter(Broker::isRunning).toList();
    }

    /** Kafka's tests have a separate controller, so they can stop any number of brokers. Milepost needs a majority. */
    boolean hasMajority() {
        List<Broker> members = brokers.values().stream().filter(Broker::wasStarted).toList();
        return members.stream().filter(Broker::isRunning).count() * 2 > members.size();
    }

    boolean hasCrashedBroker() {
        return brokers.values().stream().anyMatch(Broker::hasCrashed);
    }

    boolean isClosed() {
        return closed;
    }

    /** Kills the brokers, which is faster than their shutdown. */
    public void close() {
        closed = true;
        brokers.values().forEach(Broker::kill);
    }

    /** Frees files and memory, after the result was recorded. */
    void discard() {
        close();
        BY_ID.remove(id);
        job.clusters.remove(this);
        Utils.closeQuietly(() -> Utils.delete(directory.toFile()), "data of the cluster");
    }
}
