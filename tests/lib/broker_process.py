"""Starts a broker from Python."""

import signal
import subprocess
from pathlib import Path

from waiting import wait_until

STOP_SECONDS_MAX = 60


class BrokerProcess(subprocess.Popen):
    """One run of `milepost serve`, which appends its output to the file `log`. The end of a `with` block kills the broker.

    `options` are those of `Popen`.
    """

    def __init__(self, program, flags, log, **options):
        self.log_path = Path(log)
        with self.log_path.open("ab") as file:
            self.log_start = file.tell()
            super().__init__([program, "serve", *map(str, flags)], stdout=file, stderr=file, **options)

    def __exit__(self, *_):
        self.stop(signal.SIGKILL)

    def log(self):
        """Without the lines of earlier runs."""
        return self.log_path.read_bytes()[self.log_start :].decode(errors="replace")

    def wait_until(self, probe, what, seconds):
        """Repeats `probe` also after an OSError. Fails at once if the broker exits."""

        def probe_running():
            assert self.poll() is None, f"the broker has exited with {self.returncode}: {self.log()[-2000:]}"
            return probe()

        return wait_until(probe_running, what, seconds, pause=0.1, retry_on=OSError)

    def stop(self, how=signal.SIGTERM):
        """Returns the exit code."""
        self.send_signal(how)
        return self.wait(STOP_SECONDS_MAX)
