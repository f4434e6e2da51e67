"""The cases of debezium.sh. The argument is the program psql."""

import json
import sys
from collections import Counter

from application import Program, crash_brokers, create_topic
from clusters import SECONDS_MAX, join, milepost, output, run, same, spawn

TOPIC = "shop.public.items"
# The number of events for each of Debezium's operations: read in the snapshot, create, update, delete.
expected = Counter()
engines = []


def sql(statement):
    return join(spawn("psql", sys.argv[1], "--no-psqlrc", "--tuples-only", "--no-align", "--command", statement))


def change(operation, statement):
    expected[operation] += int(sql(statement).split()[-1])


def insert(first, operation="c"):
    change(operation, f"INSERT INTO items SELECT n, md5(n::text), 0 FROM generate_series({first}, {first + 1999}) n")


def change_table(first, divisor):
    insert(first)
    change("d", f"DELETE FROM items WHERE id % {divisor} = 0")
    change("u", "UPDATE items SET stock = stock + id WHERE id % 3 = 0")
    expected["tombstone"] = expected["d"]


def start_engine():
    engines.append(Program("debezium", "DebeziumCapture", milepost.bootstrap))


def compare():
    # An engine prints the size of a batch when it has stored its offset.
    finished = sum(int(size) for engine in engines for size in output(engine.process).split())
    same(finished, expected.total(), "the events of finished batches")
    rows, operations = {}, Counter()
    for _, _, key, value, *_ in milepost.read(TOPIC):
        event = json.loads(value) if value else {"op": "tombstone", "after": None}
        operations[event["op"]] += 1
        rows[json.loads(key)["id"]] = event["after"]
    table = json.loads(sql("SELECT json_agg(items ORDER BY id) FROM items"))
    same([row for _, row in sorted(rows.items()) if row], table, "the rows in the topic")
    same(operations, expected, "the events")
    return f"{len(table)} rows, {operations.total()} events"


def the_snapshot_equals_the_table():
    create_topic(TOPIC)
    sql("CREATE TABLE items (id integer PRIMARY KEY, name text, stock integer)")
    insert(0, "r")
    start_engine()
    return engines[-1].eventually(compare)


def the_topic_follows_inserts_deletes_and_updates():
    change_table(2000, 7)
    return engines[-1].eventually(compare)


def a_restart_continues_at_the_stored_offset():
    engines[-1].process.terminate()
    engines[-1].process.wait(SECONDS_MAX)
    change_table(4000, 5)
    crash_brokers()
    start_engine()
    return engines[-1].eventually(compare)


run(the_snapshot_equals_the_table, the_topic_follows_inserts_deletes_and_updates, a_restart_continues_at_the_stored_offset)
