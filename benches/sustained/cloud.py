"""Emulates a cloud on one machine: distance between brokers, network disks, and a store with TLS and a long tail."""

import ctypes
import os
import subprocess
from dataclasses import dataclass
from pathlib import Path

HERE = Path(__file__).parent
HELP = "use the zones, syncs, store and Kafka warm-up of `benches/sustained/run.sh compare`; needs root"
ROUND_TRIP_MICROS = 1000
SYNC_MICROS = 1000
# S3 Standard from EC2 in eu-north-1, 500 KiB, 100 samples: p50 / p99 of a PUT 70 / 137 ms, of a GET 26 / 86 ms.
# https://topicpartition.io/misc/AWS-S3-PUT-latency-benchmark. The server adds the transfer, which is 6 ms for that size.
STORE_LATENCY = "--put-latency-ms 64 --put-p99-ms 131 --get-latency-ms 20 --get-p99-ms 80"
# Reserved for documentation (RFC 5737). It is assigned only in the network namespace.
STORE_HOST = "192.0.2.1"
CLONE_NEWNET = 0x40000000

# Kafka's fixed socket buffers would limit replication over a distance. By default, it would delete nothing during a run.
KAFKA_PROPERTIES = """
inter.broker.listener.name=REPLICATION
listener.security.protocol.map=PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,REPLICATION:PLAINTEXT
socket.send.buffer.bytes=-1
socket.receive.buffer.bytes=-1
replica.socket.receive.buffer.bytes=-1
log.segment.bytes=134217728
log.retention.check.interval.ms=10000
log.segment.delete.delay.ms=1000
"""

# The rule for local addresses normally comes first. `iif lo` matches only packets that have not passed the device yet.
NETWORK = """
link set lo up
address add {store}/32 dev lo
link set zones mtu 9000 txqueuelen 10000 up
route add default dev zones src 127.0.0.1 table 100
rule add priority 1 iif lo sport {ports} table 100
rule add priority 2 iif lo dport {ports} table 100
rule add priority 3 table local
rule delete priority 0
"""


@dataclass(frozen=True)
class Cloud:
    directory: Path
    binary: Path
    replication_ports_from: int

    def settings(self, store: str = "tls", latency: str = STORE_LATENCY, put_mb_per_second: int = 90) -> dict[str, str]:
        """For `start_cluster`. `store` is tls, http or loopback."""
        tls = f"--tls-keystore {self.directory}/store.pem" if store == "tls" else ""
        return {
            "LD_PRELOAD": str(self.directory / "slow_sync"),
            "CLUSTER_PREBUILT": str(self.binary.parent),
            "CLUSTER_S3_HOST": "127.0.0.1" if store == "loopback" else STORE_HOST,
            "CLUSTER_S3_ARGS": f"{latency} --put-bytes-per-second {put_mb_per_second}000000 {tls}",
            "CLUSTER_READY_SECONDS_MAX": "300",
            "MILEPOST_ALLOW_STORE_WITHOUT_TLS": "true",
            "KAFKA_PROPERTIES": KAFKA_PROPERTIES + os.environ.get("KAFKA_PROPERTIES", ""),
            "KAFKA_REPLICATION_PORTS_FROM": str(self.replication_ports_from),
        }


def build(directory: Path) -> Path:
    """Returns the path of the broker."""
    for name, *options in [("slow_sync", "-shared", "-fPIC", f"-DSYNC_MICROS={SYNC_MICROS}"),
                           ("delay_packets", f"-DDELAY_MICROS={ROUND_TRIP_MICROS // 2}")]:
        subprocess.run(["cc", "-std=c23", "-O2", "-Wall", *options, "-o", directory / name, HERE / f"{name}.c"], check=True)
    script = '. "$0/tests/clients/kafka_cluster.sh"; cluster_build >&2; . "$0/examples/cluster.sh"; cluster_build; echo "$CLUSTER_BIN"'
    return Path(subprocess.check_output(["bash", "-ec", script, HERE / "../.."], text=True).strip()) / "milepost"


def create_keystore(path: Path) -> None:
    command = f"""openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout - -subj /CN=store
        -addext subjectAltName=IP:{STORE_HOST} -addext basicConstraints=critical,CA:FALSE"""
    path.write_bytes(subprocess.run(command.split(), check=True, capture_output=True).stdout)


def enter(directory: Path) -> Cloud:
    """Moves this process into a new network namespace, which has no route out. Call it before any thread starts."""
    directory = directory.resolve()
    directory.mkdir(parents=True, exist_ok=True)
    binary = build(directory)
    create_keystore(directory / "store.pem")
    os.environ["SSL_CERT_FILE"] = str(directory / "store.pem")
    if ctypes.CDLL(None).unshare(CLONE_NEWNET):
        raise SystemExit("cannot create a network namespace: run this as root")
    # A network does not wait for a busy processor.
    delay = subprocess.Popen(["nice", "-n", "-20", directory / "delay_packets"], stdout=subprocess.PIPE)
    if not delay.stdout or not delay.stdout.readline():
        raise SystemExit("cannot create a TUN device")
    for name, value in {"zones/route_localnet": 1, "zones/accept_local": 1, "zones/rp_filter": 0, "all/rp_filter": 0}.items():
        Path("/proc/sys/net/ipv4/conf", name).write_text(str(value))
    # BBR, the default of some kernels, would pace bursts at the rate of a light load. Every kernel has Reno.
    Path("/proc/sys/net/ipv4/tcp_congestion_control").write_text("reno")
    # The hundred ports that `cluster_choose_ports` has for internal listeners. Kafka replicates on the upper half.
    internal = int(os.environ.get("CLUSTER_PORTS_FROM", "9000")) + 192
    commands = NETWORK.format(store=STORE_HOST, ports=f"{internal}-{internal + 99}")
    subprocess.run(["ip", "-batch", "-"], input=commands, text=True, check=True)
    return Cloud(directory, binary, internal + 50)
