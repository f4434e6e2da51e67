# shellcheck shell=bash
# Installs the tools that build.sh and test.sh need, on Debian. To be sourced by bash.
#
# Needs root. helm comes from conda-forge, if it is not there yet, and stays in PACKAGING_TOOLS.
PACKAGING_ROOT=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)
PACKAGING_TOOLS=${PACKAGING_TOOLS:-${CARGO_TARGET_DIR:-$PACKAGING_ROOT/target}/packaging-tools}
PATH=$PATH:$PACKAGING_TOOLS/conda/bin

install_debian_packages() { # COMMAND=PACKAGE…
    local pair missing=()
    for pair in "$@"; do command -v "${pair%=*}" >/dev/null || missing+=("${pair#*=}"); done
    [ ${#missing[@]} -eq 0 ] && return
    apt-get update -q >/dev/null &&
        DEBIAN_FRONTEND=noninteractive apt-get install -y -q --no-install-recommends "${missing[@]}" >/dev/null
}

install_build_tools() {
    install_debian_packages strip=binutils dpkg-shlibdeps=dpkg-dev rpmbuild=rpm umoci=umoci \
        update-ca-certificates=ca-certificates || return
    command -v helm >/dev/null ||
        micromamba create -y -q -p "$PACKAGING_TOOLS/conda" -c conda-forge kubernetes-helm >/dev/null
}

install_test_tools() {
    install_debian_packages ip=iproute2 kcat=kcat mmdebstrap=mmdebstrap runc=runc \
        systemd-nspawn=systemd-container || return
    /usr/bin/python3 -c 'import yaml' 2>/dev/null || install_debian_packages python3-yaml=python3-yaml
}
