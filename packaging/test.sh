#!/usr/bin/env bash
# Installs every package in an empty Debian system, starts it as its users do, and uses it with kcat. Prints the sizes
# of the packages and how long the brokers take to start.
#
#   packaging/test.sh [CASE…]     cases: tar deb rpm image chart
#
# PACKAGES is the directory with the packages (target/packages). The case `chart` runs the pods of ZONES (3) zones with
# runc, and restarts them while a client writes. Needs root on Debian 12. Each case has network, mount and process
# namespaces of its own, so it neither disturbs other brokers nor leaves processes behind.
set -u
HERE=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
. "$HERE/install_tools.sh"

PACKAGES=$(realpath "${PACKAGES:-$PACKAGING_TOOLS/../packages}")
[ $# -gt 0 ] || set -- tar deb rpm image chart
SYSTEM=$PACKAGING_TOOLS/debian
if ! install_build_tools || ! install_test_tools; then
    echo "the tools could not be installed" >&2
    exit 1
fi
if [ ! -e "$SYSTEM/installed" ]; then
    rm -rf "$SYSTEM" && mkdir -p "$SYSTEM" &&
        mmdebstrap --quiet --variant=minbase --include=systemd,ca-certificates bookworm "$SYSTEM" &&
        touch "$SYSTEM/installed" || exit 1
fi

passed=0 failed=0
for name in "$@"; do
    work=$(mktemp -d)
    if unshare --mount --net --pid --fork --kill-child --mount-proc \
        /usr/bin/python3 "$HERE/test/cases.py" "$name" "$PACKAGES" "$SYSTEM" "$work"; then
        passed=$((passed + 1))
    else
        failed=$((failed + 1))
        echo "FAILED: $name"
    fi
    rm -rf "$work"
done
echo "packages: $passed passed, $failed failed"
[ "$failed" -eq 0 ]
