#!/usr/bin/env python3
"""Follows docs/getting-started.md in a new clone: types each command into a terminal and compares the output with the page.

    tests/docs/newcomer.py                          builds as the page says
    CLUSTER_PREBUILT=DIR tests/docs/newcomer.py     uses DIR/milepost and DIR/examples/s3_server instead of `cargo build`
    tests/docs/newcomer.py --page FILE              follows FILE, for example with changes that are not committed

The clone has the last commit. The commands run in namespaces of their own, so the ports on the page are free, and no process
outlives the test. This needs root or user namespaces.

The blocks of the page are marked as ```console title="terminal N". Their lines are:
    $ COMMAND          continues in the next line if it ends with a backslash or "&". With a comment that contains "repeat",
                       it is repeated until its output matches
    TEXT ⏎, ^C         input for the command that is running
    <keeps running>    the command does not end. Otherwise it must end with exit code 0
    <...>              any number of lines
    other lines        output. <name> matches any text within the line. Empty lines and the number of spaces do not count
"""

import argparse
import fcntl
import os
import pty
import re
import select
import signal
import socket
import struct
import subprocess
import sys
import tempfile
import termios
import time
from dataclasses import dataclass, field
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
PAGE = "docs/getting-started.md"
BUILD = "cargo build"
KEEPS_RUNNING, ANY_LINES = "<keeps running>", "<...>"
STEP_SECONDS_MAX, BUILD_SECONDS_MAX = 90, 3600
PROMPT = re.compile(r"\[exit (\d+)\]\$ $")


@dataclass
class Step:
    terminal: str
    line: int
    # None if the step only waits for more output of the running command.
    keys: str | None
    is_command: bool = False
    expected: list = field(default_factory=list)
    keeps_running: bool = False


def parse(page):
    steps, terminal, step = [], None, None
    for number, line in enumerate(page.splitlines(), 1):
        if line.startswith("```"):
            title = re.fullmatch(r'```console title="(.+)"', line)
            if not title and line != "```":
                sys.exit(f"line {number}: every block must be a terminal, so that it is tested")
            terminal, step = title and title[1], None
        elif not terminal:
            continue
        elif step and step.is_command and step.keys.endswith(("\\", "&")):
            step.keys += "\n" + line
        elif line.startswith("$ ") or line.endswith(" ⏎") or line == "^C":
            step = Step(terminal, number, line.removeprefix("$ ").removesuffix(" ⏎"), line.startswith("$ "))
            steps.append(step)
        else:
            if not step:
                step = Step(terminal, number, None, keeps_running=True)
                steps.append(step)
            if line == KEEPS_RUNNING:
                step.keeps_running = True
            else:
                step.expected.append(line)
    return steps


def normalized(lines):
    return [" ".join(line.split()) for line in lines if line.strip()]


def matches(expected, output):
    def pattern(line):
        if line == ANY_LINES:
            return r"(?:.*\n)*?"
        return ".+?".join(map(re.escape, re.split(r"<[a-z][a-z ]*>", line))) + "\n"

    text = "".join(line + "\n" for line in normalized(output.splitlines()))
    return re.fullmatch("".join(map(pattern, normalized(expected))), text) is not None


class Terminal:
    """An interactive bash without the user's configuration."""

    def __init__(self, directory):
        pid, self.fd = pty.fork()
        if pid == 0:
            # A background job inherits an ignored SIGINT, which scripts cannot trap.
            signal.signal(signal.SIGINT, signal.SIG_DFL)
            attributes = termios.tcgetattr(0)
            attributes[3] &= ~termios.ECHO
            termios.tcsetattr(0, termios.TCSANOW, attributes)
            os.chdir(directory)
            # Settings for brokers, tests or cargo would make the result differ from that of a newcomer.
            kept = {name: value for name, value in os.environ.items()
                    if name == "CLUSTER_PREBUILT" or not re.match("MILEPOST_|CLUSTER_|AWS_|PROFILE$|DATA$|CARGO_TARGET_DIR$", name)}
            own = {"PS1": "[exit $?]$ ", "PS2": "", "PROMPT_COMMAND": "", "TERM": "dumb", "HISTFILE": os.devnull}
            os.execvpe("bash", ["bash", "--norc", "--noprofile", "--noediting", "-i"], kept | own)
        self.received = b""
        self.wait(Step("", 0, None), STEP_SECONDS_MAX)

    def type(self, keys):
        os.write(self.fd, b"\x03" if keys == "^C" else keys.encode() + b"\n")

    def wait(self, step, seconds):
        """Returns the output of the step, and the problem with it or None."""
        deadline = time.monotonic() + seconds
        while True:
            output = re.sub(r"\x1b\[[0-9;]*[A-Za-z]", "", self.received.decode(errors="replace")).replace("\r", "")
            prompt = PROMPT.search(output)
            if prompt:
                output = output[:prompt.start()]
                if step.keeps_running:
                    problem = "the command has ended"
                elif prompt[1] not in (("0", "130") if step.keys == "^C" else ("0",)):
                    problem = f"exit code {prompt[1]}"
                else:
                    problem = None if matches(step.expected, output) else "the output differs"
            elif step.keeps_running and output.endswith("\n") and matches(step.expected, output):
                problem = None
            elif select.select([self.fd], [], [], max(0, deadline - time.monotonic()))[0] and time.monotonic() < deadline:
                # One line at a time, so that later lines remain for the next step.
                while (byte := os.read(self.fd, 1)) != b"\n" and select.select([self.fd], [], [], 0)[0]:
                    self.received += byte
                self.received += byte
                continue
            else:
                problem = f"the expected output or end is missing after {seconds} s"
            self.received = b""
            return output, problem


def run(step, terminal):
    deadline = time.monotonic() + STEP_SECONDS_MAX
    while True:
        if step.keys is not None:
            terminal.type(step.keys)
        is_build = step.is_command and step.keys.startswith(BUILD)
        output, problem = terminal.wait(step, BUILD_SECONDS_MAX if is_build else STEP_SECONDS_MAX)
        if not problem or not (step.is_command and re.search("#.*repeat", step.keys)) or time.monotonic() > deadline:
            return output, problem
        time.sleep(1)


def follow(page, clone):
    with socket.socket() as any_socket:
        set_interface_flags, up_and_running = 0x8914, 0x41
        fcntl.ioctl(any_socket, set_interface_flags, struct.pack("16sH22x", b"lo", up_and_running))
    steps, terminals, started = parse(page.read_text()), {}, time.monotonic()
    prebuilt, compared = os.environ.get("CLUSTER_PREBUILT"), 0
    for step in steps:
        label = f"{step.terminal}: {(step.keys or '(more output)').splitlines()[0]}"
        if prebuilt and step.is_command and step.keys.startswith(BUILD):
            (clone / "target").mkdir()
            (clone / "target/debug").symlink_to(prebuilt)
            print(f"skipped       {label}")
            continue
        if step.terminal not in terminals:
            terminals[step.terminal] = Terminal(clone)
        step_started = time.monotonic()
        output, problem = run(step, terminals[step.terminal])
        print(f"{'FAILED' if problem else 'ok':6} {time.monotonic() - step_started:4.0f} s {label}", flush=True)
        if problem:
            expected = "\n".join(step.expected)
            sys.exit(f"{PAGE}:{step.line}: {problem}\n--- on the page\n{expected}\n--- in the terminal\n{output}")
        compared += 1
    if not compared:
        sys.exit("the page has no commands")
    print(f"newcomer: {compared} steps match the page, in {time.monotonic() - started:.0f} s")


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--page", type=Path)
    parser.add_argument("--in-namespaces", type=Path, help=argparse.SUPPRESS)
    args = parser.parse_args()
    if args.in_namespaces:
        return follow(args.page, args.in_namespaces)
    install = '. tests/clients/install.sh && install_kcat && printf %s "$PATH"'
    os.environ["PATH"] = subprocess.check_output(["bash", "-c", install], cwd=ROOT, text=True)
    with tempfile.TemporaryDirectory() as directory:
        clone = Path(directory) / "milepost"
        subprocess.run(["git", "clone", "--quiet", ROOT, clone], check=True)
        if os.environ.get("CLUSTER_PREBUILT"):
            os.environ["CLUSTER_PREBUILT"] = os.path.abspath(os.environ["CLUSTER_PREBUILT"])
        else:
            # The network namespace has no route to the registry.
            subprocess.run(["cargo", "fetch", "--quiet", "--locked"], cwd=clone, check=True)
        unshare = ["unshare", "--net", "--pid", "--mount-proc", "--kill-child"] + (["--map-root-user"] if os.geteuid() else [])
        page = args.page or clone / PAGE
        sys.exit(subprocess.run([*unshare, sys.executable, __file__, "--page", page, "--in-namespaces", clone]).returncode)


if __name__ == "__main__":
    main()
