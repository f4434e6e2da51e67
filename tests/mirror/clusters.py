"""The two clusters of lib.sh, the command `milepost mirror`, and the comparison of a topic with its copy."""

import atexit
import json
import os
import signal
import struct
import subprocess
import sys
import time
import traceback
from pathlib import Path

import kafka_client
from confluent_kafka import (
    Consumer,
    KafkaError,
    KafkaException,
    Producer,
    TopicPartition,
)
from confluent_kafka.admin import (
    AdminClient,
    AlterConfigOpType,
    ConfigEntry,
    ConfigResource,
    NewTopic,
)
from waiting import wait_until

PROGRAM, TEST_DIR = os.environ["PROGRAM"], Path(os.environ["TEST_DIR"])
SOURCES = TEST_DIR / "sources"
SECONDS_MAX = int(os.environ.get("SECONDS_MAX", "240"))
DAY_MS = 86_400_000
# librdkafka logs each refused connection.
QUIET = {"log_level": 2}
signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))


class Failure(Exception):
    pass


def check(condition, message):
    if not condition:
        raise Failure(message)


def same(found, expected, what):
    if found != expected and isinstance(found, list) and isinstance(expected, list):
        first = next((n for n, (a, b) in enumerate(zip(found, expected)) if a != b), min(len(found), len(expected)))
        what += f" ({len(found)} and {len(expected)} items, from position {first} on)"
        found, expected = found[first : first + 3], expected[first : first + 3]
    check(found == expected, f"{what}:\n  found    {found!r:.900}\n  expected {expected!r:.900}")


def eventually(action, pause=0.5):
    """Repeats an action until it raises no error of a check or of a connection. Returns its result."""
    errors = (Failure, kafka_client.BrokerError, KafkaException, OSError, struct.error)
    return wait_until(action, "no error", SECONDS_MAX, pause, accept=lambda _: True, retry_on=errors)


def run(*cases):
    """Later cases use the state of earlier ones. So a failure ends the test, except with KEEP_GOING=1."""
    failed = 0
    for case in cases:
        started, result, note = time.monotonic(), "ok", None
        try:
            note = case()
        except Exception:  # noqa: BLE001
            traceback.print_exc(3)
            failed, result = failed + 1, "FAILED"
        name = case.__name__.replace("_", " ")
        print(f"{result:6} {time.monotonic() - started:4.0f} s  {name}{f': {note}' if note else ''}")
        if failed and not os.environ.get("KEEP_GOING"):
            break
    sys.exit(1 if failed else 0)


def shell(*command):
    """Runs a function in the shell that owns the brokers."""
    os.write(3, " ".join(map(str, command)).encode() + b"\n")
    same(os.read(4, 16), b"0\n", f"the exit code of {command}")


def spawn(name, *command):
    """The output goes to TEST_DIR/NAME.out and NAME.err. The process ends with this one at the latest."""
    with open(TEST_DIR / f"{name}.out", "w") as out, open(TEST_DIR / f"{name}.err", "w") as err:
        process = subprocess.Popen(list(map(str, command)), stdin=subprocess.DEVNULL, stdout=out, stderr=err)
    process.name = name
    atexit.register(process.kill)
    return process


def output(process, stream="out"):
    return (TEST_DIR / f"{process.name}.{stream}").read_text()


def join(process):
    code = process.wait(SECONDS_MAX)
    check(code == 0, f"{process.name} exits with {code}: {output(process)[-1000:]} {output(process, 'err')[-2000:]}")
    return output(process)


def results(futures):
    return [future.result() for future in futures.values()]


class Cluster:
    def __init__(self, name, bootstrap):
        self.name, self.bootstrap, self.addresses = name, bootstrap, bootstrap.split(",")
        self.admin = AdminClient({"bootstrap.servers": bootstrap, **QUIET})
        self.leaders = {}

    def metadata(self, topic):
        for address in self.addresses[:-1]:
            try:
                return kafka_client.metadata(address, topic)
            except (OSError, struct.error):
                pass
        return kafka_client.metadata(self.addresses[-1], topic)

    def indexes(self, topic):
        return range(len(eventually(lambda: self.metadata(topic))[1]))

    def at_leader(self, request, topic, index, *arguments):
        def find_leader():
            brokers, partitions = self.metadata(topic)
            check(index < len(partitions) and partitions[index].leader in brokers, f"{topic}-{index} has no leader")
            return brokers[partitions[index].leader]

        def attempt():
            leader = self.leaders.pop((topic, index), None) or find_leader()
            response = request(leader, topic, index, *arguments)
            self.leaders[topic, index] = leader
            return response

        return eventually(attempt)

    def offsets(self, topic, timestamp=kafka_client.LATEST, committed=False):
        return [self.at_leader(kafka_client.list_offset, topic, index, timestamp, committed)[0] for index in self.indexes(topic)]

    def bounds(self, topic):
        """The log start offsets, the last stable offsets and the high watermarks."""
        return self.offsets(topic, kafka_client.EARLIEST), self.offsets(topic, committed=True), self.offsets(topic)

    def batches(self, topic, index=0):
        offset, end = (self.at_leader(kafka_client.list_offset, topic, index, time, False)[0] for time in (kafka_client.EARLIEST, kafka_client.LATEST))
        batches = []

        def fetch(*arguments):
            fetched = kafka_client.fetch(*arguments)
            check(fetched and fetched[-1].end > offset, f"{self.name} returns nothing for {topic}-{index} at {offset} of {end}")
            return fetched

        while offset < end:
            batches += self.at_leader(fetch, topic, index, offset)
            offset = batches[-1].end
        return batches

    def producer(self, **configs):
        configs = {name.replace("_", "."): value for name, value in configs.items()}
        producer = Producer({"bootstrap.servers": self.bootstrap, "enable.idempotence": True, **QUIET, **configs})
        if "transactional.id" in configs:
            producer.init_transactions(SECONDS_MAX)
        return producer

    def consumer(self, group="unused", **configs):
        configs = {name.replace("_", "."): value for name, value in configs.items()}
        return Consumer({"bootstrap.servers": self.bootstrap, "group.id": group, "enable.auto.commit": False,
                         "auto.offset.reset": "error", "fetch.wait.max.ms": 100, **QUIET, **configs})

    def read(self, topic, starts=None):
        """The committed records from these offsets on: (partition, offset, key, value, headers, timestamp), sorted."""
        starts = starts or self.offsets(topic, kafka_client.EARLIEST)
        consumer = self.consumer(isolation_level="read_committed", enable_partition_eof=True, check_crcs=True)
        consumer.assign([TopicPartition(topic, index, offset) for index, offset in enumerate(starts)])
        records, unfinished = [], set(range(len(starts)))
        try:
            while unfinished:
                message = consumer.poll(SECONDS_MAX)
                check(message is not None, f"{self.name}: the partitions {unfinished} of {topic} do not end")
                if not message.error():
                    records.append((message.partition(), message.offset(), message.key(), message.value(),
                                    message.headers(), message.timestamp()))
                else:
                    same(message.error().code(), KafkaError._PARTITION_EOF, f"{self.name}, {topic}: {message.error()}")
                    unfinished.discard(message.partition())
        finally:
            consumer.close()
        return sorted(records, key=lambda record: record[:2])

    def commit(self, group, topic, offsets, metadata=""):
        consumer = self.consumer(group)
        partitions = [TopicPartition(topic, index, offset, metadata) for index, offset in enumerate(offsets)]
        eventually(lambda: consumer.commit(offsets=partitions, asynchronous=False))
        consumer.close()

    def commits(self, group, topic):
        consumer = self.consumer(group)
        partitions = [TopicPartition(topic, index) for index in self.indexes(topic)]
        commits = eventually(lambda: consumer.committed(partitions, 30))
        consumer.close()
        return commits

    def committed(self, group, topic):
        return [commit.offset for commit in self.commits(group, topic)]

    def configs(self, topic):
        [configs] = results(self.admin.describe_configs([ConfigResource("topic", topic)]))
        return {name: config.value for name, config in configs.items()}

    def alter(self, topic, configs):
        entries = [ConfigEntry(name, str(value), incremental_operation=AlterConfigOpType.SET) for name, value in configs.items()]
        results(self.admin.incremental_alter_configs([ConfigResource("topic", topic, incremental_configs=entries)]))

    def delete_records(self, topic, offsets):
        partitions = [TopicPartition(topic, index, offset) for index, offset in enumerate(offsets)]
        # An older client may keep the leaders from before a restart.
        admin = AdminClient({"bootstrap.servers": self.bootstrap, **QUIET})
        results(admin.delete_records(partitions, request_timeout=90, operation_timeout=60))


class Kafka(Cluster):
    def wait_ready(self):
        for address in self.addresses:
            eventually(lambda address=address: self.check_brokers(address))

    def check_brokers(self, address):
        response = kafka_client.send(address, kafka_client.METADATA, 7, struct.pack(">ib", 0, 0))
        same(response.take("ii")[1], len(self.addresses), f"the number of Kafka's brokers at {address}")

    def create(self, topic, partitions=1, configs=None, only_at=None):
        """With `only_at`, that broker has the only replica."""
        configs = {name: str(value) for name, value in (configs or {}).items()}
        if only_at:
            new = NewTopic(topic, partitions, replica_assignment=[[only_at]] * partitions,
                           config={**configs, "min.insync.replicas": "1"})
        else:
            new = NewTopic(topic, partitions, 3, config=configs)
        results(self.admin.create_topics([new], request_timeout=120, operation_timeout=90))
        self.offsets(topic)

    def delete_records(self, topic, offsets):
        """librdkafka does not retry after a change of the leader."""
        eventually(lambda: Cluster.delete_records(self, topic, offsets))

    def move_leaders(self, topic):
        """Starts a new leader epoch in each partition."""
        def move(index, before):
            replicas = sorted(before.replicas, key=lambda broker: (broker - before.leader - 1) % 3)
            kafka_client.prefer_leader(self.addresses[0], topic, index, replicas)
            same(self.metadata(topic)[1][index].leader, replicas[0], f"the leader of {topic}-{index}")

        for index, before in enumerate(eventually(lambda: self.metadata(topic))[1]):
            eventually(lambda index=index, before=before: move(index, before), 0.2)


kafka, milepost = Kafka("Kafka", os.environ["KAFKA"]), Cluster("Milepost", os.environ["MILEPOST"])


def send(producer, topic, records, partition=0):
    """Waits for the acknowledgements. A record has the arguments of `produce`, and may have another partition."""
    errors = []
    for record in records:
        producer.produce(topic, on_delivery=lambda error, _: error and errors.append(error), **{"partition": partition, **record})
    same((producer.flush(SECONDS_MAX), errors[:1]), (0, []), f"unacknowledged records and errors of {topic}")


def numbered(numbers, partitions=1):
    return [{"key": f"key-{n}", "value": f"{n:040}", "headers": {"n": str(n)}, "partition": n % partitions} for n in numbers]


def transact(producer, topic, records, commit=True):
    producer.begin_transaction()
    send(producer, topic, records)
    (producer.commit_transaction if commit else producer.abort_transaction)(SECONDS_MAX)


def command_line(*arguments):
    return [PROGRAM, *map(str, arguments), "--bootstrap", milepost.bootstrap]


def command(*arguments, succeeds=True):
    """Returns the standard output; of a command that must fail, also the error."""
    done = subprocess.run(command_line(*arguments), capture_output=True, text=True, timeout=SECONDS_MAX, check=False)
    check(done.returncode == (0 if succeeds else 1), f"{arguments} exits with {done.returncode}: {done.stdout}{done.stderr}")
    return done.stdout if succeeds else done.stdout + done.stderr


def mirror(*arguments, succeeds=True):
    return command("mirror", *arguments, succeeds=succeeds)


def describe(name="old"):
    """The report of a mirror, with its topics by name."""
    [report] = json.loads(eventually(lambda: mirror("describe", name, "--json")))["mirrors"]
    return {**report, "topics": {topic["name"]: topic for topic in report["topics"]}}


def wait_for(topic, condition, name="old"):
    """Returns the report of a topic when it meets the condition."""
    def attempt():
        report = describe(name)
        found = report["topics"].get(topic)
        check(found and condition(found), f"{topic} stays {found}; problems of the mirror: {report['problems']}")
        return found

    return eventually(attempt, 1)


def verify(topics, name="old", succeeds=True):
    return mirror("verify", name, "--topics", topics, "--source-file", SOURCES / f"{name}.properties", succeeds=succeeds)


def controller():
    def leader():
        [root] = [shard for shard in json.loads(command("cluster", "--json"))["shards"] if shard["shard"] == 0]
        check(root["leader"], "there is no controller")
        return root["leader"]

    return eventually(leader)


def kill_controller(broker):
    shell("cluster_kill_broker", broker)
    eventually(lambda: check(controller() != broker, "no other broker becomes the controller"))
    shell("cluster_launch_broker", broker)
    shell("cluster_wait_ready")


def wait_copied(*topics):
    for topic in topics:
        eventually(lambda topic=topic: same(milepost.bounds(topic), kafka.bounds(topic), f"starts, stable and ends of {topic}"))


def compare(*topics):
    """Waits for the copies. Then compares bytes, committed records and lookups by time. Returns the number of batches."""
    count = 0
    for topic in topics:
        wait_copied(topic)
        for index in kafka.indexes(topic):
            # Milepost leaves batches without records out of its responses.
            expected, found = ([batch for batch in of.batches(topic, index) if batch.records] for of in (kafka, milepost))
            same(found, expected, f"the batches of {topic}-{index}")
            compare_lookups(topic, index, expected)
            count += len(expected)
        same(milepost.read(topic), kafka.read(topic), f"the committed records of {topic}")
    return count


def compare_lookups(topic, index, batches):
    samples = batches[:: len(batches) // 5 + 1] + batches[-1:]
    for timestamp in sorted({0, *(batch.max_timestamp + step for batch in samples for step in (-3, 0, 1))}):
        for committed in (False, True):
            expected, found = (of.at_leader(kafka_client.list_offset, topic, index, timestamp, committed) for of in (kafka, milepost))
            same(found, expected, f"offset and time for the time {timestamp} in {topic}-{index}, {committed=}")
