"""Mirrors, the log archive, snapshots and the journal get more bytes than the links to the store carry. Each backlog must end.

The cases print the share of a link that did useful work. The goal is 80 %, but a busy machine misses it, so no case asserts it.
"""

import contextlib
import os
import re
import signal
import threading
import time
from collections import Counter

from broker_process import BrokerProcess
from cluster import BIN, HTTP, KAFKA, PEER, ZONES, host, http, spawn, zone_of
from confluent_kafka import Consumer, Producer, TopicPartition
from overload import LINK_BYTES_PER_SECOND, RECORD, RECORDS, VICTIM
from waiting import wait_until

PARTITIONS = 4
BURST_BYTES = RECORDS * len(RECORD)
# A backlog may last this many times as long as its bytes need on one link.
SLACK = 3
NORMAL_LATENCY_SECONDS = 1
SOURCE = 9  # the host of the mirror's source
OFFSET_METADATA = os.urandom(2000).hex()
OFFSETS_PER_COMMIT = 100
COMMIT_BYTES = OFFSETS_PER_COMMIT * len(OFFSET_METADATA)
OFFSET_PARTITIONS = 4000
STATE_BYTES = OFFSET_PARTITIONS * len(OFFSET_METADATA)
# Above the sum of `snapshot_log_bytes` and `kept_log_bytes` in RaftConfig.
PURGED_AFTER_BYTES = 160_000_000
# About as many full segments as a rehearsal reads at once.
REHEARSED_BYTES = 120_000_000


def metric(n, name):
    return sum(map(float, re.findall(rf"^milepost_{name}(?:{{.*}})? (\S+)$", http(n, HTTP, "/metrics"), re.MULTILINE)))


def total(cluster, name):
    return sum(metric(n, name) for n in cluster.all if cluster.processes[n].poll() is None)


def wait_for_none(remaining, what, seconds):
    wait_until(remaining, what, seconds, accept=lambda count: count <= 0, retry_on=OSError)


def create_topic(cluster, config="", via=None):
    cluster.must(f"topics create bulk --partitions {PARTITIONS} {config and '--config'} {config}", via)


class Burst:
    """One producer with default settings for each partition of the topic `bulk`, all at one broker."""

    def __init__(self, config, broker, records=RECORDS):
        self.records, self.results = records, []
        self.producers = [Producer(config) for _ in range(PARTITIONS)]
        for producer in self.producers:
            wait_until(lambda p=producer: p.list_topics("bulk", 20).topics["bulk"].partitions[0].leader == broker, "the leader", 60)

    def send(self, bytes_per_second=10 * LINK_BYTES_PER_SECOND):
        began = time.monotonic()
        for number in range(self.records):
            time.sleep(max(0, began + number * len(RECORD) / bytes_per_second - time.monotonic()))
            partition = number % PARTITIONS
            self.producers[partition].produce("bulk", RECORD, str(number), partition, on_delivery=lambda e, _: self.results.append(e))

    def unacknowledged(self):
        for producer in self.producers:
            producer.poll(0)
        assert not any(self.results), set(map(str, self.results))
        return self.records - len(self.results)

    def check_records(self, cluster, zone):
        """Without idempotence, a retry may repeat a record."""
        records = cluster.read(zone, [("bulk", partition) for partition in range(PARTITIONS)])
        assert {int(record.key()) for record in records if record.value() == RECORD} == set(range(self.records))
        print(f"{len(records) - self.records} repeated records")


@contextlib.contextmanager
def backlog(cluster, useful_bytes, link_bytes_per_second=LINK_BYTES_PER_SECOND):
    """Limits the links while the block runs, and until the cluster has recovered. Yields `wait_for_none` with the bound."""
    probes = [Producer(cluster.client(zone)) for zone in ZONES]
    cluster.must("topics create probe --partitions 1")
    cluster.limit_links(link_bytes_per_second)
    began, seconds_min = time.monotonic(), useful_bytes / link_bytes_per_second
    peaks = Counter()

    def watch():
        while not cluster.healed.wait(1):
            for n in cluster.all:
                for name in "archive_lag_seconds", "journal_oldest_segment_seconds":
                    with contextlib.suppress(OSError):
                        peaks[name] = max(peaks[name], round(metric(n, name)))

    def wait_for(remaining, what):
        wait_for_none(remaining, what, round(began + SLACK * seconds_min - time.monotonic()))
        print(f"{what}: after {time.monotonic() - began:.0f} s")

    spawn(watch)
    try:
        yield wait_for
        print(f"useful work: {seconds_min / (time.monotonic() - began):.0%} of one link")
    finally:
        sent, received = ([round(link.carried_bytes / 1e6) for link in links.values()] for links in (cluster.uplinks, cluster.downlinks))
        print(f"MB: {useful_bytes / 1e6:.0f} useful, {sent} sent and {received} received by the brokers; peaks: {dict(+peaks)}")
    ended = time.monotonic()
    wait_until(lambda: max(map(latency, probes * 3)), "normal latency", 60, accept=lambda seconds: seconds < NORMAL_LATENCY_SECONDS)
    wait_until(cluster.problems, "normal health", 60, pause=2, accept=lambda problems: not problems)
    print(f"latency and health are normal {time.monotonic() - ended:.0f} s later")
    impaired = cluster.logged("broker impaired.*")
    assert not impaired, impaired
    cluster.healed.set()
    cluster.uplinks, cluster.downlinks = {}, {}


def latency(producer):
    results, began = [], time.monotonic()
    producer.produce("probe", b"x", on_delivery=lambda error, _: results.append(error))
    producer.flush(60)
    assert results == [None], results
    return time.monotonic() - began


def create_group(cluster):
    """Offsets with long metadata make a large log and a large state, without records."""
    cluster.must(f"topics create offsets --partitions {OFFSET_PARTITIONS}")
    return Consumer(cluster.client(ZONES[0], group_id="large"))


def commit_offsets(group, log_bytes, bytes_per_second):
    """Returns the last offset of each partition."""
    began, offsets = time.monotonic(), {}
    for number in range(log_bytes // COMMIT_BYTES):
        time.sleep(max(0, began + number * COMMIT_BYTES / bytes_per_second - time.monotonic()))
        first = number * OFFSETS_PER_COMMIT % OFFSET_PARTITIONS
        partitions = range(first, first + OFFSETS_PER_COMMIT)
        results = group.commit(offsets=[TopicPartition("offsets", p, number, OFFSET_METADATA) for p in partitions], asynchronous=False)
        assert not any(result.error for result in results)
        offsets |= dict.fromkeys(partitions, number)
    print(f"offsets were committed at {log_bytes / 1e6 / (time.monotonic() - began):.1f} MB/s")
    return offsets


def check_offsets(group, offsets):
    committed = group.committed([TopicPartition("offsets", partition) for partition in offsets], 30)
    assert {of.partition: of.offset for of in committed} == offsets


def mirror_backlog(cluster):
    """The source is in the zone of the victim, which therefore copies all partitions."""
    address = f"{host(SOURCE)}:{KAFKA}"
    flags = f"""--broker-id {SOURCE} --zone {zone_of(VICTIM)} --listen {address} --internal-listen {host(SOURCE)}:{PEER}
        --metrics-listen {host(SOURCE)}:{HTTP} --data-dir source --store memory://"""
    cluster.processes[SOURCE] = BrokerProcess(f"{BIN}/milepost", flags.split(), cluster.directory / "source.log", cwd=cluster.directory)
    cluster.wait_for_ready(SOURCE)
    (cluster.directory / "old.properties").write_text(f"bootstrap.servers={address}\n")
    create_topic(cluster, via=SOURCE)
    burst = Burst({"bootstrap.servers": address}, SOURCE)
    burst.send()
    wait_for_none(burst.unacknowledged, "the records of the source", 60)
    with backlog(cluster, BURST_BYTES) as wait_for:
        cluster.must("mirror create old --topics bulk")
        wait_for(lambda: BURST_BYTES - total(cluster, "mirror_copied_bytes_total"), "the records are copied")
    burst.check_records(cluster, ZONES[0])
    assert total(cluster, "mirror_problems") == 0


def strict_burst(cluster):
    """Producers saturate the link of the controller, which writes the log archive. Their acknowledgements wait for the archive."""
    create_topic(cluster, "milepost.archive.strict=true")
    controller = cluster.shards()[0]["leader"]
    burst = Burst(cluster.client(zone_of(controller)), controller)
    with backlog(cluster, BURST_BYTES) as wait_for:
        burst.send()
        wait_for(burst.unacknowledged, "the records are acknowledged")
    burst.check_records(cluster, zone_of(controller + 1))


def archive_backlog(cluster):
    """The log itself grows faster than the link of the controller carries it."""
    group = create_group(cluster)
    cluster.must("topics create strict --partitions 1 --config milepost.archive.strict=true")
    with backlog(cluster, BURST_BYTES) as wait_for:
        offsets = commit_offsets(group, BURST_BYTES, 10 * LINK_BYTES_PER_SECOND)
        results, producer = [], Producer(cluster.client(ZONES[0]))
        producer.produce("strict", b"x", on_delivery=lambda error, _: results.append(error))
        wait_for(lambda: int(total(cluster, "archive_lag_seconds")) + producer.flush(0), "the archive has caught up")
    assert results == [None], results
    check_offsets(group, offsets)
    cluster.must(f"restore --verify --store {cluster.store}")


def hanging_segment(cluster):
    """The first PUT of a large segment hangs. The creation of a topic waits for the log archive."""
    group, hangs, has_hung = create_group(cluster), threading.Event(), threading.Event()

    def hold(_address, data):
        length = re.match(rb"PUT \S*/archive/log/.*?content-length: (\d+)", data, re.DOTALL | re.IGNORECASE)
        if length and int(length[1]) > 2_000_000 and not has_hung.is_set():
            has_hung.set()
            hangs.wait(60)

    cluster.before_relaying = hold
    group.commit(offsets=[TopicPartition("offsets", index, 1, OFFSET_METADATA) for index in range(1000)], asynchronous=False)
    assert has_hung.wait(30)
    began = time.monotonic()
    cluster.must("topics create awaited")
    assert time.monotonic() - began < 9
    hangs.set()


def rehearsal_of_large_archive(cluster):
    """A rehearsal saturates the link from the store to the controller. After a checkpoint it reads less, so the share is too high."""
    commit_offsets(create_group(cluster), REHEARSED_BYTES, 20 * LINK_BYTES_PER_SECOND)
    with backlog(cluster, REHEARSED_BYTES) as wait_for:
        rehearsals = len(cluster.logged("restore rehearsed"))
        wait_for(lambda: rehearsals + 1 - len(cluster.logged("restore rehearsed")), "the rehearsal has ended")


def snapshot_with_burst(cluster, records, useful_bytes):
    """A follower returns after its entries are purged. Producers write `records` to its leader."""
    # Its checkpoints would delay the purge.
    cluster.must("config set milepost.archive.enable=false")
    group = create_group(cluster)
    create_topic(cluster)
    group.commit(offsets=[TopicPartition("offsets", 0, 0)], asynchronous=False)
    leader = cluster.witness = int(re.search(r"coordinator (\d+)", cluster.must("groups describe large"))[1])
    follower = cluster.others(leader, cluster.shards()[0]["leader"])[0]
    cluster.stop_brokers(follower, how=signal.SIGTERM)
    burst = Burst(cluster.client(zone_of(leader)), leader, records)
    with backlog(cluster, useful_bytes) as wait_for:
        burst.send()
        offsets = commit_offsets(group, PURGED_AFTER_BYTES, 20 * LINK_BYTES_PER_SECOND)
        cluster.start_broker(follower)
        wait_for(lambda: STATE_BYTES - metric(follower, "snapshot_bytes"), "the follower has the snapshot")
        wait_for(burst.unacknowledged, "the records are acknowledged")
    assert "installing snapshot" in cluster.processes[follower].log()
    print(f"seconds for the uploads of snapshots: {cluster.logged(r'snapshot uploaded.*seconds=([0-9]+)') or 'all have failed'}")
    cluster.wait_for_ready(follower)
    burst.check_records(cluster, zone_of(follower))
    check_offsets(group, offsets)


def snapshot_alone(cluster):
    """The download begins after the upload."""
    snapshot_with_burst(cluster, PARTITIONS, 2 * STATE_BYTES)
    assert cluster.logged("snapshot uploaded"), "no snapshot went through the store"


def snapshot_in_burst(cluster):
    snapshot_with_burst(cluster, RECORDS, BURST_BYTES + STATE_BYTES)


def burst_in_class(cluster, storage_class, records, link_bytes_per_second, factor):
    """A backup uploads the segments that their writer has not stored in time, so more than one link can do useful work."""
    create_topic(cluster, f"milepost.storage.class={storage_class}")
    burst = Burst(cluster.client(zone_of(VICTIM)), VICTIM, records)
    with backlog(cluster, records * len(RECORD), link_bytes_per_second) as wait_for:
        burst.send(factor * link_bytes_per_second)
        wait_for(burst.unacknowledged, "the records are acknowledged")
        wait_for(lambda: total(cluster, "journal_bytes"), "the segments are stored")
    journal_bytes = metric(VICTIM, "journal_written_bytes_total")
    print(f"{journal_bytes / 1e6:.0f} MB went through the journal; `auto` changed {metric(VICTIM, 'auto_changes_total'):.0f} times")
    assert journal_bytes
    burst.check_records(cluster, ZONES[1])


def journal_burst(cluster):
    burst_in_class(cluster, "journal", RECORDS, LINK_BYTES_PER_SECOND, factor=10)


def auto_burst(cluster):
    """The link carries more than the rate at which the bucket is cheaper, so the broker may leave the journal during the backlog."""
    burst_in_class(cluster, "auto", 5 * RECORDS, 4 * LINK_BYTES_PER_SECOND, factor=3)


SCENARIOS = [mirror_backlog, strict_burst, archive_backlog, rehearsal_of_large_archive, snapshot_alone, snapshot_in_burst,
             journal_burst, auto_burst, hanging_segment]
