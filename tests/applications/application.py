"""What the tests of all applications share."""

from itertools import count

from clusters import TEST_DIR, command, eventually, milepost, output, shell, spawn

PARTITIONS = 4
STARTS = count(1)


class Program:
    """A JVM. Each start has its own log files in TEST_DIR."""

    def __init__(self, name, *arguments):
        self.process = spawn(f"{name}-{next(STARTS)}", "java", "-Xmx1g", f"-Djava.io.tmpdir={TEST_DIR}", *arguments)

    def log(self):
        return output(self.process, "err")

    def eventually(self, action):
        """Fails at once if the program has exited."""
        def attempt():
            assert self.process.poll() is None, f"{self.process.name} has exited: {self.log()[-4000:]}"
            return action()

        return eventually(attempt, 1)

    def kill(self):
        self.process.kill()
        self.process.wait()


def create_topic(topic, cluster=milepost):
    if cluster is milepost:
        command("topics", "create", topic, "--partitions", PARTITIONS)
    else:
        cluster.create(topic, PARTITIONS)


def records_of(numbers):
    return [{"value": str(number), "partition": number % PARTITIONS} for number in numbers]


def crash_brokers():
    shell("kill_brokers")
    shell("start_brokers")
