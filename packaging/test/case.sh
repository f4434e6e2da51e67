# shellcheck shell=bash
# Runs one case of test.sh, as the first process of new namespaces, in the empty directory WORK: case.sh CASE
set -Eeuo pipefail
trap '[ "$BASH_SUBSHELL" -gt 0 ] || echo "failed in ${BASH_SOURCE[0]##*/}, line $LINENO: $BASH_COMMAND" >&2' ERR
. "$HERE/test/linux.sh"
. "$HERE/test/kubernetes.sh"
. "$HERE/test/chart.sh"

fail() { echo "$*" >&2 && exit 1; }
expect() { [ "$2" = "$3" ] || fail "$1: expected $2, found $3"; } # WHAT EXPECTED FOUND

wait_until() { # SECONDS_BETWEEN_ATTEMPTS COMMAND…
    local deadline=$((SECONDS + 120))
    until "${@:2}" >"$WORK/waiting.log" 2>&1; do
        [ $SECONDS -lt $deadline ] || fail "timeout: ${*:2}"
        sleep "$1"
    done
}

timed() { # WHAT COMMAND…
    local began=${EPOCHREALTIME//[.,]/}
    "${@:2}"
    echo "  $1: $(((${EPOCHREALTIME//[.,]/} - began) / 1000)) ms"
}

# Sets `package` to a file, and prints its size.
use_package() {
    package=$1
    echo "${package##*/}: $(stat --format %s "$package") bytes"
}

has_tables() { [[ $(tar -tf "$PACKAGES"/milepost-*-linux-*.tar.gz) == */bin/milepost-tables* ]]; }
wait_ready() { wait_until 0.02 curl --fail --silent --max-time 5 http://127.0.0.1:9292/ready; }
write_records() { seq 1000 | timeout 60 kcat -b "$1" -P -t packages; }
check_records() { timeout 60 kcat -b "$1" -C -t packages -o beginning -e -q | cmp - <(seq 1000); }

# Mounts the hierarchies of control groups again, so that the groups of this case are their roots.
findmnt -n -r -t cgroup,cgroup2 -o FSTYPE,FS-OPTIONS,TARGET >"$WORK/hierarchies"
while read -r type options target; do
    umount --lazy "$target" && mount -t "$type" -o "$options" "$type" "$target"
done <"$WORK/hierarchies"
mount -t tmpfs tmpfs /run
ip link set lo up
unset {http,https,all}_proxy {HTTP,HTTPS,ALL}_PROXY
cd "$WORK"
"test_$1"
