"""The systems that are compared, and the settings of their clusters."""

from contextlib import AbstractContextManager
from dataclasses import dataclass

from cloud import STORE_LATENCY, Cloud
from processes import Cluster, start_cluster
from workloads import Workload

TOPIC_CONFIGS = {
    "regional": "milepost.storage.class=regional",
    "zonal": "milepost.storage.class=zonal",
    "journal": "milepost.storage.class=journal",
    "auto": "milepost.storage.class=auto",
    "early": "milepost.acks.early=true",
    "kafka": "min.insync.replicas=2",
}


@dataclass(frozen=True)
class Setup:
    """Of Milepost. All other settings have their defaults."""

    # Of the regional bucket.
    put_ms: int = 60
    has_zonal_buckets: bool = False
    puts_per_second: int | None = None
    compaction_delay: str = "10min"
    puts_burst: int | None = None


def start(setup: Setup | None, emulated: Cloud | None = None) -> AbstractContextManager[Cluster]:
    """Starts three brokers in three zones: of Kafka if there is no setup."""
    workload = Workload("latency", 1)
    if not setup:
        return start_cluster("Kafka", workload, **(emulated.settings() if emulated else {}))
    settings = {
        "CLUSTER_STORES": "both" if setup.has_zonal_buckets else "one",
        "CLUSTER_S3_ARGS": f"--put-latency-ms {setup.put_ms} --get-latency-ms 30",
        "CLUSTER_ZONAL_S3_ARGS": "--put-latency-ms 5 --get-latency-ms 3",
        "MILEPOST_COMPACTION_DELAY_MAX": setup.compaction_delay,
        "MILEPOST_GC_INTERVAL": "1h",
    }
    if emulated:
        # A row that is about slow PUTs keeps them.
        settings |= emulated.settings(latency=STORE_LATENCY if setup.put_ms == Setup.put_ms else settings["CLUSTER_S3_ARGS"])
    if setup.puts_per_second:
        settings["MILEPOST_PUTS_PER_SECOND"] = str(setup.puts_per_second)
    if setup.puts_burst:
        settings["MILEPOST_PUTS_BURST"] = str(setup.puts_burst)
    return start_cluster("Milepost", workload, **settings)
