#!/usr/bin/env bash
# Installs the packages of build.sh as their users do, and uses them with unmodified clients. Prints the sizes of the
# packages and how long the brokers take to start.
#
#   packaging/test.sh [CASE…]     cases: tar deb rpm image chart
#
# PACKAGES is the directory with the packages (target/packages). KEEP=1 keeps the logs even if a case passes. Needs root
# on Debian 12; `chart` also needs cgroup v1, and micromamba or the programs of Kubernetes. Each case has namespaces and
# control groups of its own, so it neither disturbs other programs nor leaves processes behind.
set -euo pipefail
HERE=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
. "$HERE/install_tools.sh"
. "$ROOT/tests/clients/build.sh"
. "$ROOT/examples/cluster.sh"

[ $# -gt 0 ] || set -- tar deb rpm image chart
PACKAGES=$(realpath "${PACKAGES:-$TARGET_DIR/packages}")
(cd "$PACKAGES" && sha256sum --check --quiet SHA256SUMS)
install_build_tools
install_test_tools
if [[ " $* " == *" chart "* ]]; then
    install_kubernetes || { echo "Kubernetes could not be installed" >&2 && exit 1; }
    build_rdkafka_cases
    cluster_build
fi
export HERE PACKAGES PACKAGING_TOOLS RDKAFKA_HISTORY CLUSTER_BIN

# Prints a directory below the control group of this process, for each hierarchy.
control_groups() {
    local controllers path filter
    while IFS=: read -r _ controllers path; do
        if [ -n "$controllers" ]; then filter=(-t cgroup -O "$controllers"); else filter=(-t cgroup2); fi
        echo "$(findmnt --first-only -n -o TARGET "${filter[@]}")$path/milepost-packaging-$$"
    done </proc/self/cgroup
}

run_case() (
    for group in "${groups[@]}"; do
        mkdir "$group"
        # A new cpuset of cgroup v1 is empty.
        if [ -e "$group/cpuset.memory_migrate" ]; then cp "$group"/../cpuset.{cpus,mems} "$group"; fi
        # By default, all brokers, clients and nodes together would get the processor time of a single thread.
        if [ -e "$group/cpu.shares" ]; then echo 8192 >"$group/cpu.shares"; fi
        echo $BASHPID >"$group/cgroup.procs"
    done
    exec unshare --mount --net --uts --cgroup --pid --fork --kill-child --mount-proc bash "$HERE/test/case.sh" "$1"
)

mapfile -t groups < <(control_groups)
failed=0
for name in "$@"; do
    began=$SECONDS
    WORK=$(mktemp -d) && export WORK
    if run_case "$name"; then
        echo "$name: passed in $((SECONDS - began)) s"
        if [ -z "${KEEP:-}" ]; then rm -rf "$WORK"; fi
    else
        failed=$((failed + 1))
        tail -n 8 "$WORK"/{broker,waiting}.log 2>/dev/null || true
        echo "$name: FAILED"
    fi
    if [ -d "$WORK" ]; then echo "logs and data are in $WORK"; fi
    find "${groups[@]}" -depth -type d -delete || true
done
[ "$failed" -eq 0 ]
