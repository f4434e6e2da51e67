"""The load and the checks of untuned_producers.sh. With the arguments `produce CLIENT TOPIC`, one of its producers."""

import contextlib
import itertools
import json
import os
import re
import subprocess
import sys
import time
import urllib.request
from pathlib import Path

from confluent_kafka import Producer, TopicPartition
from confluent_kafka.admin import AdminClient, OffsetSpec
from kafka import KafkaProducer
from waiting import wait_until

BOOTSTRAP = os.environ["BOOTSTRAP"]
SECONDS, RATE = int(os.environ.get("SECONDS_EACH", "70")), int(os.environ.get("RATE", "5000"))
RECORD_BYTES = 1000
PARTITIONS = {"java": 1, "java-zstd": 1, "kafka-python": 1, "librdkafka": 100, "tuned": 12}
JAVA_SETTINGS = {"java": [], "java-zstd": ["compression.type=zstd"], "tuned": ["batch.size=262144"]}
WINDOW_SECONDS = 5
# Samples are late by up to one round trip to the bucket, and the limit takes some round trips to show.
SHARE_MIN = 0.9
# The JVM starts and compiles.
WARM_UP_SECONDS = 3


def produce(client, topic):
    client_id, record = f"{topic},zone=az1", os.urandom(RECORD_BYTES)
    if client in JAVA_SETTINGS:
        # The tool refuses a second `=` in an argument.
        settings = Path(os.environ["TEST_DIR"], f"{topic}.properties")
        settings.write_text("\n".join([f"bootstrap.servers={BOOTSTRAP}", f"client.id={client_id}", *JAVA_SETTINGS[client]]))
        arguments = f"--topic {topic} --num-records 1000000000 --record-size {RECORD_BYTES} --throughput {RATE} --command-config"
        java = "java -Xmx256m -XX:TieredStopAtLevel=1 -XX:+UseSerialGC org.apache.kafka.tools.ProducerPerformance"
        os.execvp("java", [*java.split(), *arguments.split(), settings])
    if client == "librdkafka":
        producer = Producer({"bootstrap.servers": BOOTSTRAP, "client.id": client_id, "enable.idempotence": True})
    else:
        producer = KafkaProducer(bootstrap_servers=BOOTSTRAP.split(","), client_id=client_id)
    began = time.monotonic()
    for number in itertools.count():
        if client == "librdkafka":
            producer.produce(topic, record, key=str(number))
            producer.poll(0)
        else:
            producer.send(topic, record)
        if (early := began + number / RATE - time.monotonic()) > 0.002:
            time.sleep(early)


def milepost(command):
    arguments = [os.environ["MILEPOST"], *command.split(), "--bootstrap", BOOTSTRAP]
    return subprocess.run(arguments, check=True, stdout=subprocess.PIPE, text=True).stdout


def metric(name):
    page = urllib.request.build_opener(urllib.request.ProxyHandler({})).open(f"http://{os.environ['METRICS']}/metrics").read().decode()
    return sum(map(float, re.findall(rf"(?m)^milepost_{name}(?:{{.*}})? (\S+)", page)))


@contextlib.contextmanager
def producing(client, topic, config=""):
    milepost(f"topics create {topic} --partitions {PARTITIONS[client]} {config}")
    process = subprocess.Popen([sys.executable, __file__, "produce", client, topic], stdout=subprocess.DEVNULL)
    try:
        yield
    finally:
        process.kill()
        process.wait()


def worst_share(client):
    """Of the offered records, the part that the log gains in the worst window."""
    admin = AdminClient({"bootstrap.servers": BOOTSTRAP, "client.id": "test,zone=az1"})
    ends = {TopicPartition(client, index): OffsetSpec.latest() for index in range(PARTITIONS[client])}

    def sample():
        return sum(end.result().offset for end in admin.list_offsets(ends).values()), time.monotonic()

    wait_until(lambda: sample()[0] > 0, "the first record", 60)
    time.sleep(WARM_UP_SECONDS)
    samples = []
    for _ in range(SECONDS):
        samples.append(sample())
        time.sleep(1)
    windows = zip(samples, samples[WINDOW_SECONDS:], strict=False)
    return min((last - first) / (end - start) / RATE for (first, start), (last, end) in windows)


def limited_producers(command):
    return {producer["topic"]: producer for producer in json.loads(milepost(f"{command} --json"))["limited_producers"]}


def check_auto(client):
    with producing(client, client):
        share = worst_share(client)
        listed = limited_producers("cost --seconds 0")
    print(f"{client}: {share * RATE * RECORD_BYTES / 1e6:.2f} MB/s in the worst {WINDOW_SECONDS} s; {listed.get(client)}", flush=True)
    assert share >= SHARE_MIN, f"{client} got {share:.0%} of what it offered"
    assert listed[client]["journal_dollars_per_month"] > 0
    assert "tuned" not in listed and metric("auto_uses_journal") == 0, "the tuned topic is on the journal"


def check_regional():
    with producing("java", "slow", "--config milepost.storage.class=regional"):
        wait_until(lambda: "slow" in limited_producers("cluster"), "the limited producer", 60, pause=2)
        fix = "topics alter slow --config milepost.storage.class=auto"
        for text in milepost("cluster"), milepost("health"):
            assert "slow,zone=az1" in text and "batch.size=262144" in text and f"milepost {fix}" in text, text
        assert metric("window_limited_producers") >= 1
        milepost(fix)
        wait_until(lambda: limited_producers("cluster")["slow"].get("journal_dollars_per_month"), "the effect of the fix", 60, pause=2)


if sys.argv[1] == "produce":
    produce(*sys.argv[2:])
with producing("tuned", "tuned"):
    for name in sys.argv[1:]:
        check_auto(name)
    check_regional()
