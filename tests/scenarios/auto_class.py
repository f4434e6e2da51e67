"""The load and the checks of auto_class.sh, with the clients of benches/sustained.

usage: auto_class.py tuned|untuned PEAK_MB_PER_SECOND BOOTSTRAP LOG_DIRECTORY
"""

import sys
import time
from pathlib import Path

from processes import Cluster, pause_load, start_load
from workloads import KEPT, Workload

WORKLOADS = {
    "tuned": Workload("tuned", 12, mb_per_second=0.02, batch_bytes=1_000_000, configs=KEPT),
    "untuned": Workload("untuned", 1, mb_per_second=0.02, batch_bytes=0, producers=1, configs=KEPT),
}
STEP_SECONDS = 10


def class_changes(logs):
    return [log.read_text().count("storage class auto changed") for log in sorted(Path(logs).glob("broker-*.log"))]


def main(name, peak, bootstrap, logs):
    rising, falling = [0.02, 0.02, 0.2, 1, 3, 10, *[float(peak)] * 7], [10, 3, 1, 0.2, *[0.02] * 6]
    with start_load(Cluster(bootstrap, [], [], "", "", []), WORKLOADS[name], keep=True) as results:

        def run(loads):
            for load in (min(load, float(peak)) for load in loads):
                results(load)
                time.sleep(STEP_SECONDS)
                step = results()
                print(f"{name}: {step['produced_bytes'] / 1e6 / STEP_SECONDS:5.2f} of {load:4g} MB/s,",
                      f"p50 to the consumer {step['consumed_p50']} ms, changes {class_changes(logs)}", flush=True)
            return class_changes(logs)

        at_peak, at_end = run(rising), run(falling)
        figures = pause_load(results)
    for fault in ["errors", "reordered", "unread"]:
        assert not figures[fault], f"{fault}: {figures[fault]}"
    assert name != "tuned" or at_peak == [1, 1, 1], f"not all brokers used the bucket at the peak: {at_peak} changes"
    assert set(at_end) <= {0, 2}, f"the brokers changed their class {at_end} times"


main(*sys.argv[1:])
