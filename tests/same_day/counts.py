"""Compares the records that the producers of one client have sent with the log."""

import collections
import math
from dataclasses import dataclass


@dataclass
class Record:
    """Times are in seconds, on the clock of the test. A topic has one partition."""

    producer: str
    topic: str
    sent: float
    acknowledged: float = math.inf
    error: str | None = None

    def is_pending(self) -> bool:
        return self.acknowledged == math.inf and self.error is None


def count(records: list[Record], log: list[int]) -> dict[str, int]:
    """`log` has positions in `records`, in the order of the offsets of each topic.

    Records 0 and 1 are in flight together, and 2 is sent after both are acknowledged:

    >>> records = [Record("p", "t", 0, 2), Record("p", "t", 1, 2), Record("p", "t", 3, 4), Record("p", "t", 5, error="timeout")]
    >>> count(records, [0, 1, 1, 2])
    {'lost': 0, 'repeated': 1, 'old attempts': 0, 'reordered': 0, 'errors': 1}
    >>> count(records, [1, 0, 3])
    {'lost': 1, 'repeated': 0, 'old attempts': 0, 'reordered': 1, 'errors': 1}
    >>> count(records, [0, 1, 2, 0, 1])
    {'lost': 0, 'repeated': 2, 'old attempts': 2, 'reordered': 0, 'errors': 1}
    """
    stored = set(log)
    acknowledged = {number for number, record in enumerate(records) if record.acknowledged < math.inf}
    old_attempts = reordered = 0
    newest: dict[tuple[str, str], int] = {}
    for number in log:
        record = records[number]
        key = record.producer, record.topic
        newest[key] = max(number, newest.get(key, number))
        if records[newest[key]].sent > record.acknowledged:
            old_attempts += 1
        elif newest[key] > number:
            reordered += 1
    return {
        "lost": len(acknowledged - stored),
        "repeated": len(log) - len(stored),
        "old attempts": old_attempts,
        "reordered": reordered,
        "errors": len(records) - len(acknowledged),
    }


def longest_stall(records: list[Record], began: float, ended: float) -> float:
    """The longest time from a send until its producer has an acknowledgement for that record or a later one in its partition.

    So a record that fails quickly does not end a stall. Only the time from `began` to `ended` counts.

    >>> longest_stall([Record("p", "t", 1, error="refused"), Record("q", "t", 2, 3), Record("p", "t", 7, 8)], 0, 10)
    7
    """
    next_acknowledgement: dict[tuple[str, str], float] = collections.defaultdict(lambda: ended)
    longest = 0.0
    for record in reversed(records):
        key = record.producer, record.topic
        next_acknowledgement[key] = min(next_acknowledgement[key], record.acknowledged)
        longest = max(longest, next_acknowledgement[key] - max(record.sent, began))
    return longest
