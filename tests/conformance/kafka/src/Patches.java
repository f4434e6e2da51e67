package harness;

import static harness.ClassEditor.edit;

import java.util.List;

/** All changes to Kafka's classes. Writes them to DIRECTORY/kafka and DIRECTORY/milepost, for the two targets. */
public final class Patches {
    private static final String COMMON = "org.apache.kafka.common.";
    private static final String TEST_KIT = COMMON + "test.KafkaClusterTestKit";
    private static final String EXTENSIONS = COMMON + "test.junit.ClusterTestExtensions";

    public static void main(String[] arguments) throws Exception {
        shareOneJvm();
        stayOnLoopback();
        saveCpu();
        ClassEditor.writeAll(arguments[0] + "/kafka");
        replaceBrokers();
        replaceControllers();
        adaptHarnesses();
        adaptTests();
        ClassEditor.writeAll(arguments[0] + "/milepost");
    }

    private static void shareOneJvm() throws Exception {
        // The checks for leaked threads would find those of other tests.
        edit(EXTENSIONS).disable("beforeEach", "afterEach");
        edit(TEST_KIT).disable("waitForAllThreads");
        edit("kafka.server.QuorumTestHarness$").disable("verifyNoUnexpectedThreads");

        edit(COMMON + "network.Selector").before("connect", "harness.Job.parkIfEnded();");
        edit("org.apache.kafka.tools.ToolsTestUtils")
            .replaceCalls("java.lang.System.setOut", "harness.Console.setOut($1);")
            .replaceCalls("java.lang.System.setErr", "harness.Console.setErr($1);");
        edit(COMMON + "utils.Exit")
            .replace("setExitProcedure", "harness.Console.setExitProcedure($1);")
            .replace("resetExitProcedure", "harness.Console.setExitProcedure(null);")
            .replaceCalls(COMMON + "utils.Exit$Procedure.execute", "harness.Console.exit($$);");
    }

    private static void stayOnLoopback() throws Exception {
        edit("org.apache.kafka.server.ServerSocketFactory$KafkaServerSocketFactory")
            .before("openServerSocket", "$2 = harness.Ports.forListener($2);");
        edit(COMMON + "network.Selector").before("connect", "$2 = harness.Ports.forClient($2);");
    }

    private static void saveCpu() throws Exception {
        edit(EXTENSIONS)
            .after("provideTestTemplateInvocationContexts", "$_ = harness.Invocations.withOneControllerType($_);");
        // Each client registers hundreds of metrics under a global lock, and formats its configs for the log.
        edit(COMMON + "metrics.JmxReporter").disable("init", "metricChange", "metricRemoval");
        edit(COMMON + "config.AbstractConfig").disable("logAll");
    }

    private static void replaceBrokers() throws Exception {
        String broker = "harness.Broker.of(this)";
        ClassEditor server = edit("kafka.server.BrokerServer")
            .afterConstructor("harness.Broker.register(this);")
            .replace("startup", broker + ".start();")
            .replace("shutdown", broker + ".stop();")
            .disable("awaitShutdown")
            .replace("isShutdown", "return !" + broker + ".isRunning();")
            .replace("brokerState", "return " + broker + ".state();")
            .replace("boundPort", "return " + broker + ".port;")
            .markInternal("authorizerPlugin", "brokerTopicStats", "credentialProvider", "groupConfigManager",
                "quotaManagers", "shareCoordinator", "transactionCoordinator");
        for (String accessor : List.of("dataPlaneRequestProcessor", "groupCoordinator", "lifecycleManager",
                "logManager", "metadataCache", "replicaManager", "socketServer")) {
            server.replace(accessor, "return " + broker + ".internals." + accessor + "();");
        }
    }

    private static void replaceControllers() throws Exception {
        String internals = "harness.Cluster.of(clusterId()).anyBroker().internals";
        edit("kafka.server.ControllerServer")
            .afterConstructor("harness.Cluster.register(this);")
            .disable("startup", "shutdown", "awaitShutdown")
            .replace("controller", "return " + internals + ".controller();")
            .replace("socketServer", "return " + internals + ".socketServer();")
            .markInternal("metadataCache", "raftManager");
    }

    private static void adaptHarnesses() throws Exception {
        edit(TEST_KIT)
            .disable("format")
            .markInternal("bootstrapControllers")
            .before("close", "harness.Cluster.of(nodes().clusterId()).close();");
        edit(COMMON + "test.PreboundSocketFactoryManager")
            .replace("getOrCreatePortForListener", "return harness.Ports.refusing();");
        edit("kafka.integration.KafkaServerTestHarness").before("tearDown", "harness.Job.closeClusters();");

        // These wait until all brokers have applied the controller's log. No Kafka request shows that.
        String pause = "Thread.sleep(100L);";
        edit("kafka.utils.TestUtils$").replace("ensureConsistentKRaftMetadata", pause).markInternal("meterCount");
        edit(COMMON + "test.ClusterInstance").replace("ensureConsistentMetadata", pause);
    }

    private static void adaptTests() throws Exception {
        // Loops over versions would include unstable ones, which a Kafka broker only serves in tests.
        edit(COMMON + "protocol.ApiKeys")
            .replace("latestVersion", "return messageType.highestSupportedVersion(false);");
        edit("org.apache.kafka.clients.admin.KafkaAdminClient").before("createTopics", "$1 = harness.Assignments.adapt($1);");
        // The only assertions that are removed. They read Kafka's private topic and its counters.
        edit("org.apache.kafka.clients.consumer.ShareConsumerTest")
            .disable("verifyShareGroupStateTopicRecordsProduced", "verifyYammerMetricCount");
    }
}
