"""DuckDB and Spark read and change the tables."""

import pytest


@pytest.mark.parametrize("place", ["dir", "rest"])
def test_three_engines_give_equal_counts_and_sums(topic, place, spark, duck):
    topic.commits(9)
    topic.add(2, order={"price": 0.25})
    topic.once("--snapshot-retention", "0s")
    topic.add(100, order={"price": 1.5, "tags": ["a"]}, **{"a.b": 2, "名前": 200 * "z"})
    topic.write("not JSON")
    topic.once()
    rows = topic.rows()
    expected = [(112, sum(range(111)), 150.5, 200, 1)]
    sums = [sum(filter(None, column)) for column in zip(*((row["n"], (row["order"] or {}).get("price"), row["a.b"]) for row in rows))]
    assert [(len(rows), *sums, sum(bool(row["_kafka_error"]) for row in rows))] == expected
    engines = [lambda sql: spark(sql.format(f"{place}.milepost.{topic.name}").replace('"', "`")),
               lambda sql: duck(sql.format(f"iceberg_scan('{topic.table().metadata_location}')"))]
    for engine in engines:
        assert engine('SELECT count(*), sum(n), sum("order".price), sum("a.b"), count(_kafka_error) FROM {}') == expected
        assert engine(f"""SELECT count(*) FROM {{}} WHERE "名前" = '{200 * "z"}' AND n >= 100""") == [(11,)]


@pytest.mark.parametrize("place", ["rest"])
def test_the_offsets_survive_the_maintenance_of_spark(topic, spark):
    topic.commits(5)
    spark(f"CALL rest.system.rewrite_data_files('milepost.{topic.name}')")
    spark(f"CALL rest.system.expire_snapshots('milepost.{topic.name}', TIMESTAMP '2999-01-01 00:00:00')")
    (snapshot,) = topic.table().snapshots()
    assert not snapshot.summary["milepost.offsets"]
    assert "WARN" not in topic.commits(11, "--snapshot-retention", "0s")
    topic.check()


@pytest.mark.parametrize("place", ["rest"])
@pytest.mark.parametrize("mode", ["copy-on-write", "merge-on-read"])
def test_rows_that_spark_deletes_during_a_merge_stay_deleted(topic, spark, mode):
    topic.commits(11, "--no-maintenance", rows=3)
    spark(f"ALTER TABLE rest.milepost.{topic.name} SET TBLPROPERTIES ('write.delete.mode'='{mode}')")
    with topic.paused():
        spark(f"DELETE FROM rest.milepost.{topic.name} WHERE n = 4")
    log = topic.commits(11, "--snapshot-retention", "0s")
    assert "merged" in log and "WARN" not in log
    topic.check(without=[4])
    assert spark(f"SELECT count(*) FROM rest.milepost.{topic.name}") == [(topic.count - 1,)]
