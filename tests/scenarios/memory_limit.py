"""Puts processes into control groups with a memory limit, and measures them.

usage: memory_limit.py LIMIT_MIB COMMAND…    runs the command, and prints the peaks of the groups that it has entered
       memory_limit.py enter PID             within that command: moves a process into a new group

The peak is the memory that the kernel cannot reclaim: of the process, of the kernel, and socket buffers. cgroup v1 does
not apply its limit to socket buffers as v2 does, so their sum is compared with the limit here. Exits with 1 if the
command fails, a process was killed for lack of memory, or a peak is above the limit.
"""

import os
import subprocess
import sys
import time
from pathlib import Path

MIB = 1 << 20
SAMPLE_SECONDS = 0.05


def is_v2(group):
    return (group / "cgroup.controllers").exists()


def parent_group():
    if "CGROUP" in os.environ:
        return Path(os.environ["CGROUP"])
    own = dict(line.split(":", 2)[1:] for line in Path("/proc/self/cgroup").read_text().splitlines())
    if "memory" in own:
        return Path("/sys/fs/cgroup/memory" + own["memory"])
    # In v2, only the root can have both processes and children with limits.
    return Path("/sys/fs/cgroup" + os.path.dirname(own[""]))


def enter(pid):
    group, limit = Path(os.environ["MEMORY_LIMIT_GROUP"]) / pid, os.environ["MEMORY_LIMIT_BYTES"]
    group.mkdir()
    if is_v2(group):
        values = {"memory.max": limit, "memory.swap.max": "0"}
    else:
        # Socket buffers are only counted if they have a limit. This one is never reached.
        values = {"memory.limit_in_bytes": limit, "memory.swappiness": "0", "memory.kmem.tcp.limit_in_bytes": "1024G"}
    for name, value in values.items():
        # Missing in a kernel without swap.
        if name != "memory.swap.max" or (group / name).exists():
            (group / name).write_text(value)
    (group / "cgroup.procs").write_text(pid)


def table(file):
    return {name: int(value) for name, value in (line.split() for line in file.read_text().splitlines())}


def usage(group):
    stat = table(group / "memory.stat")
    if is_v2(group):
        kernel = stat.get("kernel", stat["slab"])
        return {"process": stat["anon"], "kernel": kernel, "sockets": stat["sock"]}, stat["file"]
    kernel, sockets = (int((group / f"memory.{name}.usage_in_bytes").read_text()) for name in ("kmem", "kmem.tcp"))
    return {"process": stat["rss"], "kernel": kernel, "sockets": sockets}, stat["cache"]


def children(group):
    return [child for child in group.iterdir() if child.is_dir()]


def measure(limit_mib, command):
    root = parent_group() / f"milepost-test-{os.getpid()}"
    root.mkdir()
    if is_v2(root):
        (root / "cgroup.subtree_control").write_text("+memory")
    variables = {"MEMORY_LIMIT_GROUP": str(root), "MEMORY_LIMIT_BYTES": str(limit_mib * MIB)}
    peak, page_cache = {}, 0
    process = subprocess.Popen(command, env=os.environ | variables)
    try:
        while process.poll() is None:
            for parts, cached in map(usage, children(root)):
                if sum(parts.values()) > sum(peak.values()):
                    peak, page_cache = parts, cached
            time.sleep(SAMPLE_SECONDS)
    finally:
        process.terminate()
        process.wait()
        groups = children(root)
        kills = sum(table(g / ("memory.events" if is_v2(g) else "memory.oom_control"))["oom_kill"] for g in groups)
        for group in [*groups, root]:
            group.rmdir()
    peak_mib = sum(peak.values()) // MIB
    parts = ", ".join(f"{name} {size // MIB}" for name, size in peak.items())
    print(f"peak of {len(groups)} brokers: {peak_mib} of {limit_mib} MiB ({parts}), and {page_cache // MIB} of page cache")
    print(f"{kills} killed for lack of memory", flush=True)
    sys.exit(process.returncode != 0 or not groups or kills > 0 or peak_mib > limit_mib)


if sys.argv[1] == "enter":
    enter(sys.argv[2])
else:
    measure(int(sys.argv[1]), sys.argv[2:])
