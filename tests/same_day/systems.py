"""Three brokers of each system, with the addresses and the faults of tests/gray."""

import json
import subprocess
import time
from pathlib import Path
from typing import Any

from broker_process import BrokerProcess
from cases import Case
from clients import HERE, JAVA_OPTIONS
from cluster import BIN, HTTP, KAFKA, PEER, STORE, Cluster, host, http, zone_of
from confluent_kafka import KafkaException
from confluent_kafka.admin import AdminClient
from confluent_kafka.cimpl import NewTopic
from waiting import wait_until

LINK_BYTES_PER_SECOND = 500_000


def tc(command: str) -> None:
    subprocess.run(["tc", *command.split()], check=True)


class Milepost(Cluster):
    def __init__(self, directory: Path) -> None:
        super().__init__(directory, Case(None, None))

    def start_broker(self, n: int, *_: object, **__: object) -> None:
        """With default settings. The early compaction of tests/gray would send each record over a limited link again."""
        flags = f"""--broker-id {n} --zone {zone_of(n)} --listen {host(n)}:{KAFKA} --internal-listen {self.peer(n)} --store {self.store}
            --metrics-listen {host(n)}:{HTTP} --seeds {",".join(map(self.peer, self.all))} --data-dir broker-{n}"""
        log = self.directory / f"broker-{n}.log"
        self.processes[n] = BrokerProcess(f"{BIN}/milepost", flags.split(), log, env=self.env(n), cwd=self.directory)

    def controller(self) -> int:
        return int(self.shards()[0]["leader"])

    def create_topic(self, topic: str, _leader: int) -> None:
        """Topics go to the shards in turn, and each broker leads a shard."""
        self.must(f"topics create {topic} --partitions 1")

    def partitions(self, n: int) -> list[Any]:
        """As a client in the zone of broker `n` sees them. Fails if that broker does not respond."""
        admin = AdminClient(self.client(zone_of(n), bootstrap_servers=f"{host(n)}:{KAFKA}") | {"log_level": 0})
        return [topic.partitions[0] for topic in admin.list_topics(timeout=5).topics.values()]

    def is_healthy(self) -> bool:
        return all(partition.leader == n for n in self.all for partition in self.partitions(n)) and "impaired" not in self.problems()

    def wait_until_healthy(self) -> None:
        wait_until(self.is_healthy, "a healthy cluster", 400, pause=1, retry_on=KafkaException)

    def stop_storage_for(self, seconds: int) -> None:
        """No record can be stored in this time."""
        http(0, STORE, "/_milepost/outage", 1000 * seconds, "POST")
        time.sleep(seconds)

    def limit_links(self) -> None:
        """Each broker gets a link to the store and one to each other broker. A link queues the bytes of half a second."""
        tc("qdisc add dev lo root handle 1: htb")
        for n in self.all:
            for target in 0, *self.others(n):
                link = f"1:{n}{target}"
                port = "" if target else f"match ip dport {STORE} 0xffff"
                tc(f"class add dev lo parent 1: classid {link} htb rate {LINK_BYTES_PER_SECOND}bps quantum 1500")
                tc(f"qdisc add dev lo parent {link} bfifo limit {LINK_BYTES_PER_SECOND // 2}")
                tc(f"filter add dev lo parent 1: protocol ip u32 match ip src {host(n)} match ip dst {host(target)} {port} flowid {link}")


class Kafka(Milepost):
    def start(self) -> None:
        for n in self.all:
            (self.directory / f"shim-{n}").write_bytes(bytes(16))
            assert self.run("kafka_format", n).wait() == 0, f"formatting broker {n}"
        for n in self.all:
            self.start_broker(n)
        self.wait_for_ready(*self.all)

    def run(self, function: str, n: int) -> subprocess.Popen[bytes]:
        """Runs a function of kafka_cluster.sh for broker `n`."""
        addresses = " ".join(f"CLUSTER_KAFKA[{m}]={host(m)}:{KAFKA} CLUSTER_INTERNAL[{m}]={host(m)}:{PEER}" for m in self.all)
        settings = f"CLUSTER_DIR=$PWD CLUSTER_BROKERS={len(self.all)} {addresses}"
        variables = [f"{name}={value}" for name, value in (self.env(n) | {"JAVA_TOOL_OPTIONS": JAVA_OPTIONS}).items()]
        script = f'. "$0"; {settings}; export "$@"; {function} {n}'
        return subprocess.Popen(["bash", "-c", script, HERE / "../clients/kafka_cluster.sh", *variables], cwd=self.directory)

    def start_broker(self, n: int, *_: object, **__: object) -> None:
        self.processes[n] = self.run("kafka_serve", n)

    def wait_for_ready(self, *_: int) -> None:
        self.wait_until_healthy()

    def stop_storage_for(self, seconds: int) -> None:
        """Returns before the brokers are ready, so that their start counts as recovery."""
        victims = self.others(self.controller())
        self.stop_brokers(*victims)
        time.sleep(seconds)
        for n in victims:
            self.start_broker(n)

    def controller(self) -> int:
        return int(json.loads((self.directory / "broker-1/__cluster_metadata-0/quorum-state").read_text())["leaderId"])

    def create_topic(self, topic: str, leader: int) -> None:
        admin = AdminClient(self.client(None) | {"log_level": 0})
        admin.create_topics([NewTopic(topic, 1, replica_assignment=[[leader, *self.others(leader)]])])[topic].result(30)

    def is_healthy(self) -> bool:
        return all(len(partition.isrs) == len(self.all) for n in self.all for partition in self.partitions(n))
