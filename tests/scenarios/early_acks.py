"""The clients of early_acks.sh: a producer with acks=1 in each zone. They write until SIGTERM, and then check the topic.

usage: early_acks.py BOOTSTRAP TOPIC KILL_FILE

If a broker was killed, KILL_FILE has its zone and the Unix time. A retry may repeat a record, as in Kafka.
"""

import sys
import time
from itertools import pairwise
from pathlib import Path

import numbered_records as numbered

PARTITIONS = 4
# A broker acknowledges early while its oldest uncommitted batch is younger than a second. The rest is for scheduling.
LOSS_SECONDS_MAX = 1.5


def check_partition(name, times, found, killed_at):
    """Returns the number of lost records."""
    swapped = [pair for pair in pairwise(found) if pair[0] > pair[1]]
    assert not swapped, f"{name}: reordered: {swapped}"
    lost = sorted(set(range(len(times))) - set(found))
    if lost:
        assert killed_at, f"{name}: lost {lost} of {len(times)}"
        ages = [killed_at - times[number] for number in lost]
        assert all(abs(age) < LOSS_SECONDS_MAX for age in ages), f"{name}: lost records from {ages} s before the kill"
        later = [number for number in found if number > lost[0] and times[number] < killed_at]
        assert not later, f"{name}: lost {lost}, but not the later records {later}"
    return len(lost)


def main(bootstrap, topic, kill_file):
    numbered.create_topic(bootstrap, topic, PARTITIONS, {"milepost.acks.early": "true"})
    writers = [numbered.Writer(zone, topic, PARTITIONS, numbered.client_config(bootstrap, zone) | {"acks": 1}) for zone in numbered.ZONES]
    for _ in numbered.ticks_until_sigterm(0.01):
        for writer in writers:
            writer.send()
    counts = [writer.finish() for writer in writers]
    # The commit of the last records follows their acknowledgement.
    time.sleep(5)
    numbers = numbered.read_all(bootstrap, topic, PARTITIONS)
    kills = {zone: float(at) for zone, at in map(str.split, Path(kill_file).read_text().splitlines())}
    for writer, count in zip(writers, counts):
        lost = read = 0
        for partition, times in enumerate(writer.acknowledged):
            found = numbers[writer.name, partition]
            lost += check_partition(f"{writer.name}, partition {partition}", times, found, kills.get(writer.name))
            read += len(found)
        print(f"{topic}, {writer.name}: {count} records, {writer.without_offset} early, {lost} lost, {read + lost - count} repeated")
        assert writer.without_offset > count / 2, f"{writer.name}: only {writer.without_offset} of {count} were acknowledged early"
        assert lost or writer.name not in kills, "the killed broker had no uncommitted records"


main(*sys.argv[1:])
