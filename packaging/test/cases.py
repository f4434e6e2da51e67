"""The cases of test.sh: cases.py CASE PACKAGES SYSTEM WORK

SYSTEM is the directory of a Debian system that no case changes, WORK an empty one. The caller provides the namespaces,
in which all processes and mounts end.
"""
import subprocess
import sys
from pathlib import Path

from brokers import RECORDS, read, run, start, wait_until, write_and_read
from pods import chart_case, image_case

BOOTSTRAP = "127.0.0.1:9092"
CONFIG = Path("etc/milepost/milepost.toml")


class System:
    """A copy of the Debian system, which systemd-nspawn boots."""

    def __init__(self, original, work):
        self.root = work / "system"
        layers = [work / "changes", work / "overlay"]
        for directory in [self.root, *layers]:
            directory.mkdir()
        options = f"lowerdir={original},upperdir={layers[0]},workdir={layers[1]}"
        run("mount", "-t", "overlay", "overlay", "-o", options, self.root)

    def boot(self):
        with open(self.root.parent / "boot.log", "w") as log:
            command = ["systemd-nspawn", "--directory", self.root, "--register=no", "--keep-unit", "--boot"]
            self.nspawn = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log)
        wait_until(self.is_running, "systemd has not started")

    def is_running(self):
        try:
            return self.run("systemctl", "is-system-running", "--wait").strip() == "running"
        except RuntimeError as error:
            return "degraded" in str(error)

    def run(self, *command):
        """Runs a command in the booted system."""
        children = Path(f"/proc/{self.nspawn.pid}/task/{self.nspawn.pid}/children").read_text().split()
        if not children:
            raise RuntimeError("systemd has not started")
        return run("nsenter", "--target", children[0], "--all", *command)

    def service(self, name):
        """Returns a property of the service."""
        return self.run("systemctl", "show", "milepost", "--value", f"--property={name}").strip()

    def start_service(self, verb="start"):
        """Returns after how many milliseconds the broker was ready."""
        try:
            return start(lambda: self.run("systemctl", verb, "milepost"))
        except RuntimeError:
            print(self.run("journalctl", "--no-pager", "--unit=milepost", "--lines=20"), file=sys.stderr)
            raise


def tar_case(package, original, work):
    """The broker needs nothing but the unpacked directory."""
    system = System(original, work)
    run("tar", "-xf", package, "-C", system.root / "opt")
    [directory] = (system.root / "opt").iterdir()
    run("chown", "-R", "nobody", directory)
    command = ["setpriv", "--reuid=65534", "--regid=65534", "--clear-groups"]
    shell = f"cd /opt/{directory.name} && exec {' '.join(command)} ./milepost serve --metrics-listen 127.0.0.1:9292"
    with open(work / "broker.log", "w") as log:
        started = start(lambda: subprocess.Popen(["chroot", system.root, "sh", "-c", shell], stdout=log, stderr=log))
    write_and_read(BOOTSTRAP)
    return started


def deb_case(package, original, work):
    return service_case(System(original, work), ["dpkg", "--install"], ["dpkg", "--remove", "milepost"], package)


def rpm_case(package, original, work):
    # The system is a Debian, so the rpm database does not contain the libraries.
    install = ["rpm", "--nodeps", "--upgrade", "--replacepkgs"]
    return service_case(System(original, work), install, ["rpm", "--erase", "milepost"], package)


def service_case(system, install, remove, package):
    """Installs, starts, upgrades and removes the service. Upgrades do not restart it, and nothing deletes records."""
    root = f"--root={system.root}"
    run(install[0], root, *install[1:], package)
    run("systemd-analyze", "verify", root, "milepost.service")
    system.boot()
    assert system.service("ActiveState") == "inactive", "an installation must not start a broker"
    started = system.start_service()
    write_and_read(BOOTSTRAP)

    process = system.service("MainPID")
    config = system.root / CONFIG
    config.write_text(config.read_text() + "auto_create_topics = false\n")
    run(install[0], root, *install[1:], package)
    assert system.service("MainPID") == process, "an upgrade must not restart the broker"
    assert "auto_create_topics" in config.read_text(), "an upgrade must not replace the configuration"
    system.start_service("restart")
    assert read(BOOTSTRAP) == RECORDS, "records are missing after a restart"

    system.run("systemctl", "stop", "milepost")
    assert system.service("Result") == "success", "the broker did not stop by itself"
    run(remove[0], root, *remove[1:])
    assert not (system.root / "usr/bin/milepost").exists()
    assert (system.root / "var/lib/milepost/objects").exists(), "removing the package must not delete records"
    return started


CASES = {
    "tar": ("milepost-*-linux-*.tar.gz", tar_case),
    "deb": ("milepost_*.deb", deb_case),
    "rpm": ("milepost-*.rpm", rpm_case),
    "image": ("milepost-*-image-*.tar", image_case),
    "chart": ("milepost-*.tgz", chart_case),
}


def main():
    name, packages, original, work = sys.argv[1], *map(Path, sys.argv[2:])
    pattern, case = CASES[name]
    [package] = packages.glob(pattern)
    # Hides what runc, ip and systemd-nspawn write to /run.
    run("mount", "-t", "tmpfs", "tmpfs", "/run")
    run("ip", "link", "set", "lo", "up")
    try:
        started = case(package, original, work)
    except Exception:
        for log in work.glob("*.log"):
            print(f"--- {log.name}\n{log.read_text()[-4000:]}", file=sys.stderr)
        raise
    size = package.stat().st_size / 1e6
    print(f"{name:<6} {size:6.1f} MB   ready after {started} ms   {package.name}", flush=True)


main()
