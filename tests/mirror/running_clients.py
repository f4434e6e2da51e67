"""The cases of running_clients.sh."""

import contextlib
import signal
import socket
import threading
import time
from itertools import count

from clients import CLIENTS, WRITERS
from clusters import (
    check,
    eventually,
    kafka,
    milepost,
    mirror,
    numbered,
    output,
    run,
    same,
    send,
    shell,
    spawn,
    wait_for,
)

PARTITIONS, LOCAL_PRODUCERS = 2, 20
# A client that makes no progress for this time is restarted too.
SILENCE_SECONDS = 60
names = count()


class Client:
    """The processes of one client, one after the other."""

    def __init__(self, name, command):
        self.name, self.command, self.processes, self.restarts = name, command, [], []
        self.start(kafka)

    def start(self, cluster):
        name = f"{self.name}-{next(names)}"
        self.processes.append(spawn(name, *self.command(cluster.bootstrap, name)))

    def lines(self):
        lines = [line for process in self.processes for line in output(process).split("\n")[:-1]]
        return [line for line in lines if line.startswith(self.name)]

    def wait(self, is_done):
        """Restarts it with the addresses of Milepost if it fails or hangs."""
        deadline = time.monotonic() + SILENCE_SECONDS
        while not is_done():
            has_failed = self.processes[-1].poll() is not None
            if has_failed or time.monotonic() > deadline:
                check(not self.restarts, f"{self.name} fails again: {output(self.processes[-1], 'err')[-2000:]}")
                self.restarts.append(f"{self.name} {'fails' if has_failed else 'hangs'}")
                self.processes[-1].kill()
                self.start(milepost)
                deadline = time.monotonic() + 3 * SILENCE_SECONDS
            time.sleep(0.5)


def member(group, program):
    return Client(group, lambda bootstrap, _: [*program, bootstrap, "orders", 1_000_000, group])


def writer(client, program):
    return Client(f"writer-{client}", lambda bootstrap, name: [*program, bootstrap, "events", name])


def has_read_all(client, cluster):
    expected = {f"{client.name} {index} {offset}" for index, end in enumerate(cluster.offsets("orders")) for offset in range(end)}
    return set(client.lines()) == expected


def forward(source, target):
    def copy(reader, writer):
        with contextlib.suppress(OSError):
            while data := reader.recv(65536):
                writer.sendall(data)
        with contextlib.suppress(OSError):
            writer.shutdown(socket.SHUT_RDWR)

    def accept(listener):
        while True:
            ends = listener.accept()[0], socket.create_connection(target.split(":"))
            for pair in (ends, ends[::-1]):
                threading.Thread(target=copy, args=pair, daemon=True).start()

    host, port = source.split(":")
    threading.Thread(target=accept, args=[socket.create_server((host, int(port)))], daemon=True).start()


def restarts(clients):
    return ", ".join(restart for client in clients for restart in client.restarts) or "no restart"


members, writers = [], []


def clients_run_in_kafka():
    kafka.wait_ready()
    kafka.create("orders", PARTITIONS)
    kafka.create("events")
    send(kafka.producer(), "orders", numbered(range(100), PARTITIONS))
    for client, (program, protocols) in CLIENTS.items():
        for protocol in protocols:
            kafka.commit(f"{client}-{protocol}", "orders", [0] * PARTITIONS)
            members.append(member(f"{client}-{protocol}", program))
    writers.extend(writer(client, program) for client, program in WRITERS.items())
    mirror("create", "old", "--topics", ".*", "--groups", ".*")
    for client in members:
        eventually(lambda client=client: same(kafka.committed(client.name, "orders"), kafka.offsets("orders"), client.name))
    for client in writers:
        eventually(lambda client=client: check(len(client.lines()) > 10, f"{client.name} does not write"))


def the_addresses_change_after_a_promotion():
    # Like producers that have nothing to send.
    for client in writers:
        client.processes[-1].send_signal(signal.SIGSTOP)
    wait_for("events", lambda topic: topic["state"] == "mirroring")
    ignored = [argument for client in members for argument in ("--ignore-group", client.name)]
    mirror("promote", "old", "--topics", ".*", "--quiet", "2s", *ignored)
    mirror("delete", "old")
    for number in range(LOCAL_PRODUCERS):
        send(milepost.producer(batch_num_messages=1), "events", [{"value": f"local-{number}-{n}"} for n in range(5)])
    send(milepost.producer(), "orders", numbered(range(100, 200), PARTITIONS))
    shell("kill_source")
    for source, target in zip(kafka.addresses, milepost.addresses):
        forward(source, target)
    for client in writers:
        client.processes[-1].send_signal(signal.SIGCONT)


def no_acknowledged_record_is_dropped():
    for client, before in [(client, len(client.lines())) for client in writers]:
        client.wait(lambda client=client, before=before: len(client.lines()) > before + 20)
        client.processes[-1].kill()
    stored = [record[3].decode() for record in milepost.read("events")]
    acknowledged = {value for client in writers for value in client.lines()}
    same(sorted(acknowledged - set(stored)), [], "the dropped records")
    repeated = len(stored) - len(set(stored))
    check(repeated <= len(writers), f"{repeated} records are repeated, more than were in progress")
    return f"{len(acknowledged)} records, {repeated} repeated; {restarts(writers)}"


def no_consumer_skips_a_record():
    for client in members:
        client.wait(lambda client=client: has_read_all(client, milepost))
    return restarts(members)


run(clients_run_in_kafka, the_addresses_change_after_a_promotion, no_acknowledged_record_is_dropped, no_consumer_skips_a_record)
