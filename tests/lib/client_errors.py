"""Finds the errors that clients returned in a recorded history, and prints the longest pause of each kind of work.

usage: client_errors.py HISTORY FAULTS

Exits with 1 if there is an error. The following are counted separately, because no operation fails by a broker's fault:
- librdkafka reports each closed connection as an event, and connects again by itself.
- The workload drops clients and aborts transactions at random. Their queued records are purged.
- The workload lets a producer commit after another one has taken its transactional id. It must be fenced.
- The workload replaces members of the group. A transaction with offsets of the previous generation must be aborted.
"""

import json
import sys
from collections import Counter, defaultdict

CONNECTION_EVENTS = ("BrokerTransportFailure", "AllBrokersDown")
STALE_MEMBER = ("generation id is not valid", "Unknown member", "no member of the group")
# A rebalance that the workload causes follows within this time after it has dropped a member: the session timeout.
REBALANCE_NS = 10e9


class History:
    def __init__(self, path, faults_path):
        with open(path) as lines:
            self.events = [json.loads(line) for line in lines]
        with open(faults_path) as lines:
            self.faults = [int(line.split()[0]) - self.events[0]["wall_ns"] for line in lines]
        self.clients = {e["process"]: e for e in self.events if e["f"] == "open"}
        self.copier_starts = [e["t"] for e in self.clients.values() if e["role"] == "copier"]
        self.transactional_ids = {e["process"]: e["id"] for e in self.events if e["f"] == "begin"}

    def is_zombie(self, event):
        """Whether a later client of the same kind and zone was opened before this client ended its transaction."""
        own = self.clients[event["process"]]
        own_id = self.transactional_ids.get(own["process"])
        return any(
            own["t"] < other["t"] < event["t"]
            and (other["role"], other["zone"]) == (own["role"], own["zone"])
            and self.transactional_ids.get(process, own_id) == own_id
            for process, other in self.clients.items()
        )

    def explanation(self, event, error):
        """Why this is not an error that a broker caused; None if it is one."""
        if event["f"] == "polled" and any(name in error for name in CONNECTION_EVENTS):
            return "notices of closed connections"
        if error in ("PurgeQueue", "PurgeInflight"):
            return "purges by clients that the workload dropped or aborted"
        if self.clients[event["process"]]["role"] == "worker" and self.is_zombie(event):
            return "rejections of producers that the workload replaced"
        is_member_replaced = any(0 <= event["t"] - start < REBALANCE_NS for start in self.copier_starts)
        if is_member_replaced and any(text in error for text in STALE_MEMBER):
            return "aborts after the workload replaced a member of the group"
        return None

    def errors(self):
        for event in self.events:
            texts = [event.get("error"), *event.get("errors", []), *(o.get("error") for o in event.get("outcomes", []))]
            yield from ((event, text) for text in texts if text)

    def longest_pauses(self, begin, end):
        """For each kind of work, the longest time in which the clients of one zone had no result."""
        times = defaultdict(list)
        for event in self.events:
            client = self.clients.get(event["process"])
            work = client and completed_work(client["role"], event)
            if work:
                # One member may have all partitions of the group.
                times[work, "" if client["role"] == "copier" else client["zone"]].append(event["t"])
        pauses = Counter()
        for (work, _), results in times.items():
            results = [begin, *sorted(t for t in results if begin < t < end), end]
            pauses[work] = max(pauses[work], *(later - earlier for earlier, later in zip(results, results[1:])))
        return pauses


def completed_work(role, event):
    if role == "writer" and event["f"] == "sent" and not all(o.get("error") for o in event["outcomes"]):
        return "producers"
    if role == "reader" and event["f"] == "polled" and event["runs"]:
        return "consumers"
    if event["f"] == "ended" and event["end"] == "committed":
        return "group" if role == "copier" else "transactions"
    return None


def main(history_path, faults_path):
    history = History(history_path, faults_path)
    end = max(e["t"] for e in history.events if e["f"] == "send" and "txn" not in e)
    pauses = history.longest_pauses(min(history.faults, default=0), end)
    print("longest pause:", ", ".join(f"{work} {ns // 1_000_000} ms" for work, ns in sorted(pauses.items())))

    explained, errors = Counter(), []
    for event, text in history.errors():
        explanation = history.explanation(event, text)
        if explanation:
            explained[explanation] += 1
        else:
            errors.append(f"at {event['t'] / 1e9:.1f} s, {history.clients[event['process']]['role']}: {text}")
    for explanation, count in explained.items():
        print(f"not counted: {count} {explanation}")
    print(f"{len(errors)} errors of clients", *errors[:20], sep="\n  ")
    sys.exit(bool(errors))


main(*sys.argv[1:])
