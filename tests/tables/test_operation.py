"""The program as an operator meets it."""

import itertools
import shutil
import socket
import subprocess
from urllib.request import urlopen

import pytest
from confluent_kafka import ConsumerGroupTopicPartitions
from harness import Broker, Lake, Topic, ended, error_kinds
from servers import BIN, SECONDS_MAX, Request, eventually, free_port


def metrics(port):
    return urlopen(f"http://127.0.0.1:{port}/metrics").read().decode()


def test_sigterm_commits_and_the_group_has_the_offsets(topic):
    topic.add()
    writer = topic.start("--group", topic.name, interval="1h")
    eventually(lambda: "writing" in writer.log())
    assert topic.status()["lag"] == 3
    writer.terminate()
    ended(writer)
    topic.check()
    (result,) = topic.broker.admin.list_consumer_group_offsets([ConsumerGroupTopicPartitions(topic.name)]).values()
    assert [partition.offset for partition in result.result().topic_partitions] == [3]


def test_new_partitions_are_found_and_a_stopped_table_does_not_stop_another(topic, processes):
    other, port = Topic(topic.broker, topic.lake, processes), free_port()
    writer = topic.start(other.name, "--metrics-listen", f"127.0.0.1:{port}")
    eventually(lambda: writer.log().count("writing") == 2)
    topic.broker.admin.delete_topics([other.name])[other.name].result()
    topic.broker.command("topics", "create", other.name)
    eventually(lambda: f'stopped{{topic="{other.name}"}} 1' in metrics(port))
    other.fails("another topic")
    topic.broker.command("topics", "alter", topic.name, "--partitions", 3)
    topic.partitions, topic.producer = 3, topic.broker.producer()
    topic.add()
    eventually(lambda: f'rows_total{{topic="{topic.name}"}} 3' in metrics(port))
    topic.check()
    writer.terminate()
    ended(writer, 1)


@pytest.mark.parametrize("place", ["s3"])
def test_failing_commits_show_in_the_metrics_and_write_no_more_data(topic):
    proxy, port, requests = topic.lake.proxy, free_port(), []
    topic.once("--column", "n=long")
    proxy.handle = lambda request: requests.append(request) or ((403, {}, b"") if request.is_commit() else proxy.forward(request))
    topic.add()
    topic.start("--metrics-listen", f"127.0.0.1:{port}")
    eventually(lambda: sum(map(Request.is_commit, requests)) >= 3)
    assert 'step="commit"} 1' in metrics(port) and sum(request.path.endswith(".parquet") for request in requests) == 1
    topic.add()
    eventually(lambda: f'lag_offsets{{topic="{topic.name}"}} 6' in metrics(port))
    proxy.handle = proxy.forward
    eventually(lambda: 'step="commit"} 0' in metrics(port))
    eventually(lambda: len(topic.rows()) == 6)
    topic.check()


@pytest.mark.parametrize("place", ["s3"])
def test_a_failed_deletion_is_reported_until_it_succeeds(topic):
    proxy, port = topic.lake.proxy, free_port()
    proxy.handle = lambda request: (403, {}, b"") if request.method == "POST" else proxy.forward(request)
    topic.add()
    topic.start("--metrics-listen", f"127.0.0.1:{port}", "--snapshot-retention", "0s")
    eventually(lambda: 'step="maintenance"} 1' in metrics(port))
    deleted = proxy.intercept(lambda request: request.method == "POST", proxy.forward)
    eventually(lambda: deleted.is_set() and 'step="maintenance"} 0' in metrics(port))


@pytest.mark.parametrize("place", ["s3"])
def test_a_mistake_gives_one_line_with_its_cause(topic, monkeypatch, tmp_path):
    topic.fails("no time column", "--partition-by", "day(at)")
    topic.fails("reserved", "--column", "_kafka_x=long")
    with monkeypatch.context() as patch:
        patch.setenv("AWS_SECRET_ACCESS_KEY", "wrong")
        topic.fails("SignatureDoesNotMatch")
    proxy = topic.lake.proxy
    proxy.intercept(lambda request: "hint" in request.path and "if-none-match" in request.headers, lambda _: (200, {"etag": "1"}, b""))
    topic.fails("ignores If-None-Match")
    topic.format = ["--format", "raw"]
    topic.fails("has --format json")
    topic.lake = Lake("dir", tmp_path / "a")
    topic.once()
    shutil.copytree(tmp_path / "a", tmp_path / "b")
    for url, text in [(tmp_path / "b", "was created as"), ("ftp://lake", "expected a directory"), ("s3://b?regoin=x", "regoin")]:
        topic.lake = Lake("dir", url)
        topic.fails(text)
    topic.lake, topic.name = Lake("dir", tmp_path), "absent"
    topic.fails("does not exist")


def topic_with_unreachable_leader(port, lake, processes):
    """Only the bootstrap address reaches the broker."""
    broker = Broker(processes)
    topic = Topic(broker, lake, processes)
    topic.add()
    topic.producer = None
    broker.stop()
    broker.flags += ["--advertise", f"127.0.0.1:{port}"]
    broker.start()
    broker.admin = None
    return topic


def count_connections(listener):
    listener.setblocking(False)
    for count in itertools.count():
        try:
            listener.accept()[0].close()
        except BlockingIOError:
            return count


def test_a_leader_that_times_out_is_logged_and_tried_once(lake, processes):
    port = free_port()
    topic = topic_with_unreachable_leader(port, lake, processes)
    with socket.create_server(("127.0.0.1", port)) as silent:
        log = topic.once()
        # The second one is for the coordinator, which gets the copy of the offsets.
        assert count_connections(silent) == 2, log
        assert log.count(f"trying another broker: 127.0.0.1:{port}: no connection in time") == 1, log
        topic.check()
        assert topic.status()["lag"] == 0
        assert count_connections(silent) == 1


def test_a_leader_that_was_down_is_tried_again(lake, processes):
    port = free_port()
    writer = topic_with_unreachable_leader(port, lake, processes).start(interval="1h")
    eventually(lambda: "writing" in writer.log())
    with socket.create_server(("127.0.0.1", port)) as listener:
        listener.settimeout(SECONDS_MAX)
        for _ in range(2):
            listener.accept()[0].close()
    assert writer.log().count("trying another broker") == 1, writer.log()


def test_each_outage_of_a_leader_is_logged(lake, processes):
    topic = Topic(Broker(processes), lake, processes)
    writer = topic.start()
    for outage in (1, 2):
        topic.add(1)
        eventually(lambda count=outage: writer.log().count(" committed ") == count)
        topic.broker.stop()
        eventually(lambda count=outage: writer.log().count("trying another broker") == count)
        topic.broker.start()


def test_an_offset_after_the_end_of_the_log_stops_the_table(topic):
    topic.add()
    topic.once()
    path = topic.directory() / "metadata" / topic.table().metadata_location.rpartition("/")[2]
    path.write_text(path.read_text().replace('offsets\\":[3]', 'offsets\\":[4]'))
    topic.fails("which ends at 3")


def test_a_repaired_range_and_the_gap_of_a_restore_get_rows(lake, processes):
    broker = Broker(processes, "--compaction-delay-max", "1h")
    topic = Topic(broker, lake, processes)
    for word in ("first", "doomed", "third"):
        topic.add(1, word=word)
    broker.stop()
    for path in broker.objects.rglob("*"):
        if path.is_file() and b"doomed" in path.read_bytes():
            path.unlink()
    broker.start()
    eventually(lambda: broker.command("repair", "--accept-loss", "--topic", topic.name))
    topic.once(code=1)
    assert error_kinds(topic.rows()) == [None, "lost", None]
    eventually(lambda: subprocess.run([BIN / "milepost", "restore", "--verify", *broker.flags], check=True))
    broker.stop()
    shutil.rmtree(broker.data)
    subprocess.run([BIN / "milepost", "restore", "--execute", "--offset-gap", "1000", "--accept-loss=copy", *broker.flags], check=True)
    broker.start()
    topic.producer = broker.producer()
    topic.add(1)
    topic.once()
    rows = topic.rows()
    assert error_kinds(rows)[3] == "gap" and rows[-1]["n"] == 3


def test_it_needs_only_the_documented_rights_on_a_cluster_with_tls(lake, processes, tmp_path):
    subprocess.run(["openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-noenc", "-subj", "/CN=broker",
                    "-addext", "subjectAltName=IP:127.0.0.1", "-keyout", "own.pem", "-out", "own.pem"], cwd=tmp_path, check=True)
    secured = f"127.0.0.1:{free_port()}"
    broker = Broker(processes, "--listeners", f"PLAINTEXT://{{address}},SASL_SSL://{secured}", "--ssl-keystore-location", "own.pem",
                    "--sasl-enabled-mechanisms", "SCRAM-SHA-512", "--authorizer", "acl", "--super-users", "User:ANONYMOUS")
    topic = Topic(broker, lake, processes)
    topic.add()
    broker.command("users", "create", "lake", "--password-file", "-", input=b"right-password")

    def login(password):
        (tmp_path / "client").write_text(f"bootstrap.servers={secured}\nsecurity.protocol=SASL_SSL\nssl.ca.location=own.pem\n"
                                         f"sasl.mechanism=SCRAM-SHA-512\nsasl.username=lake\nsasl.password={password}\n")
        return "--command-config", "client"

    topic.fails("SASL", *login("wrong"))
    topic.fails("TopicAuthorizationFailed", *login("right-password"))
    broker.command("acls", "create", "--user", "lake", "--operation", "read", "--topic", topic.name, "--group", "milepost-tables")
    assert "WARN" not in topic.once(*login("right-password"))
    topic.check()
