"""Crashes and races. A proxy holds or drops the request at which each must happen."""

import itertools
import os
import threading
import time
from pathlib import Path

import pytest
from harness import Topic, ended
from servers import Request, eventually

everywhere = pytest.mark.parametrize("place", ["s3", "rest"])
in_a_bucket = pytest.mark.parametrize("place", ["s3"])
in_a_catalog = pytest.mark.parametrize("place", ["rest"])
EXPIRING = ["--snapshot-retention", "0s"]


@pytest.fixture
def behind(topic):
    """Its table has three of six records."""
    topic.add()
    topic.once()
    topic.add()
    return topic


def is_killed(topic, step, *flags):
    """Kills a run before or after its write number `step // 2`. Returns false if it has fewer."""
    proxy, writes = topic.lake.proxy, itertools.count()

    def kill(request):
        if step % 2:
            proxy.forward(request)
        writer.kill()

    arrived = proxy.intercept(lambda request: request.method != "GET" and next(writes) == step // 2, kill)
    writer = topic.start("--once", *flags, interval="1h")
    assert writer.wait() == (-9 if arrived.is_set() else 0), writer.log()
    proxy.handle = proxy.forward
    return arrived.is_set()


def check_snapshots(topic):
    table = topic.table()
    for snapshot in table.snapshots():
        assert len(table.scan(snapshot_id=snapshot.snapshot_id).to_arrow()) == int(snapshot.summary["total-records"])


@everywhere
def test_a_kill_at_each_step_of_a_commit_loses_and_repeats_nothing(behind):
    for step in itertools.count():
        behind.add(**{f"new{step}": 1})
        was_killed = is_killed(behind, step, "--no-maintenance")
        behind.once("--no-maintenance")
        behind.check()
        if not was_killed:
            break
    assert step >= 4


@everywhere
def test_all_kept_and_tagged_snapshots_are_readable_after_a_kill_at_each_step_of_maintenance(topic, place):
    topic.commits(2)
    if place == "rest":
        topic.table().manage_snapshots().create_tag(topic.table().current_snapshot().snapshot_id, "kept").commit()
    for step in itertools.count(1, 2):
        topic.commits(10, "--no-maintenance")
        was_killed = is_killed(topic, step, *EXPIRING)
        check_snapshots(topic)
        topic.once(*EXPIRING)
        topic.check()
        if not was_killed:
            break
    assert step >= 5 and topic.status()["snapshots"] == (2 if place == "rest" else 1)


@everywhere
def test_a_paused_writer_continues_after_the_records_of_its_rival(behind):
    with behind.paused() as writer:
        behind.add()
        behind.once()
    assert "another writer" in writer.log()
    behind.check()


@in_a_catalog
def test_the_same_files_are_committed_if_the_offsets_are_unchanged(behind):
    with behind.paused():
        behind.table().delete("n < 3")
        files = set(behind.directory().rglob("*.parquet"))
    behind.check(without=range(3))
    assert set(behind.directory().rglob("*.parquet")) == files


@everywhere
@pytest.mark.parametrize("arrives", ["at once", "before the retry", "after the retry"])
def test_a_commit_without_a_response_counts_once(behind, arrives):
    proxy, held = behind.lake.proxy, []

    def lose(request):
        held.append(request)
        if arrives == "at once":
            proxy.forward(request)
        elif arrives == "before the retry":
            proxy.intercept(Request.is_commit, lambda retry: proxy.forward(request) and proxy.forward(retry))

    proxy.intercept(Request.is_commit, lose)
    assert "rows=3" in behind.once()
    assert proxy.forward(held[0])[0] in (409, 412)
    behind.check()


@everywhere
def test_two_writers_add_different_columns(behind):
    behind.add(a="text")
    with behind.paused(), behind.paused("--column", "b=long", at=lambda request: request.is_commit() and b'"name":"a"' in request.body):
        pass
    behind.check()
    assert {(row["a"], row["b"]) for row in behind.rows()[-3:]} == {("text", None)}


@in_a_bucket
def test_a_version_that_was_deleted_and_is_created_again_does_not_count(behind):
    proxy, statuses, resume = behind.lake.proxy, [], threading.Event()

    def hold(request):
        resume.wait()
        response = proxy.forward(request)
        statuses.append(response[0])
        return response

    arrived = proxy.intercept(Request.is_commit, hold)
    writer = behind.start("--once", *EXPIRING, interval="1h")
    eventually(arrived.is_set)
    # Each commit and each expiry is a version.
    behind.commits(52, *EXPIRING)
    resume.set()
    log = ended(writer)
    assert statuses == [200] and "another writer" in log and "committed" not in log
    behind.check()


@in_a_bucket
def test_an_idle_writer_corrects_a_late_hint_without_a_commit(behind):
    def is_hint(request):
        return request.method == "PUT" and request.path.endswith("hint.text") and "if-none-match" not in request.headers

    proxy, held = behind.lake.proxy, []
    proxy.intercept(is_hint, lambda request: held.append(request) or proxy.forward(request))
    behind.once()
    behind.add()
    behind.start()
    eventually(lambda: len(behind.rows()) == 9)
    version = behind.table().metadata_location
    assert proxy.forward(held[0])[0] == 200
    eventually(lambda: behind.table().metadata_location == version)
    behind.check()


@in_a_catalog
def test_after_a_rollback_the_records_are_written_again(behind):
    first = behind.table().current_snapshot().snapshot_id
    behind.start()
    behind.caught_up()
    behind.table().manage_snapshots().rollback_to_snapshot(first).commit()
    behind.caught_up()
    behind.check()


@in_a_catalog
def test_a_rollback_to_unknown_offsets_stops_the_table(behind):
    behind.table().delete("n < 3")
    foreign = behind.table().current_snapshot().snapshot_id
    behind.once()
    behind.table().manage_snapshots().rollback_to_snapshot(foreign).commit()
    table = behind.table()
    table.maintenance.expire_snapshots().by_ids([of.snapshot_id for of in table.snapshots() if of.snapshot_id != foreign]).commit()
    behind.fails("rollback")


@everywhere
def test_of_two_merges_only_one_counts(topic):
    topic.commits(10, "--no-maintenance")
    with topic.paused() as writer:
        assert "merged" in topic.once(*EXPIRING)
    assert "merged" not in writer.log()
    topic.check()


def make_old(directory):
    for path in directory.rglob("*"):
        os.utime(path, (0, time.time() - 73 * 3600))


@in_a_catalog
def test_a_slow_writer_does_not_commit_files_that_the_sweep_has_deleted(topic):
    topic.add()
    topic.once()
    foreign = topic.directory() / "data/foreign.parquet"
    foreign.touch()
    before = set(topic.directory().rglob("*.parquet"))
    # The sweeping run has taken its end offsets when it asks the catalog. So it changes no offsets.
    sweeping = topic.paused(at=lambda request: True)
    sweeping.__enter__()
    topic.add()
    with topic.paused():
        assert set(topic.directory().rglob("*.parquet")) > before
        make_old(topic.directory())
        sweeping.__exit__(None, None, None)
        assert set(topic.directory().rglob("*.parquet")) == before
    topic.check()
    check_snapshots(topic)


def test_nothing_is_deleted_or_committed_while_a_manifest_list_is_cut(behind):
    path = Path(behind.table().current_snapshot().manifest_list.removeprefix("file://"))
    intact = path.read_bytes()
    # The header and each block end with the same 16 bytes.
    path.write_bytes(intact[:intact.index(intact[-16:]) + 16])
    make_old(behind.directory())
    writer = behind.start()
    eventually(lambda: "is incomplete" in writer.log())
    path.write_bytes(intact)
    eventually(lambda: "committed" in writer.log())
    behind.check()


def test_a_damaged_file_is_reported_and_the_others_are_merged(topic):
    topic.commits(11, "--no-maintenance", "--partition-by", "none")
    damaged = next(topic.directory().rglob("*.parquet"))
    intact = damaged.read_bytes()
    damaged.write_bytes(intact.replace(b"parquet-rs", b"parquet-rS"))
    assert damaged.name in topic.once(*EXPIRING, code=1)
    damaged.write_bytes(intact)
    topic.check()
    assert len(list(topic.directory().rglob("*.parquet"))) == 2


@pytest.mark.parametrize("place", ["dir", "minio", "rest"])
def test_three_writers_with_maintenance_store_each_record_once(broker, lake, processes):
    topic = Topic(broker, lake, processes, partitions=3)
    writers = [topic.start("--snapshot-retention", "2s") for _ in range(3)]
    for turn in range(24):
        topic.add(**{f"c{turn // 4}": 1})
        topic.caught_up()
    for writer in writers:
        writer.terminate()
        ended(writer)
    topic.once()
    topic.check()
    check_snapshots(topic)
