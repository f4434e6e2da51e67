# shellcheck shell=bash
# Installs the tools that build.sh and test.sh lack, on Debian, as root. To be sourced by bash.
#
# Tools that Debian does not have stay in PACKAGING_TOOLS.
ROOT=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)
TARGET_DIR=${CARGO_TARGET_DIR:-$ROOT/target}
PACKAGING_TOOLS=${PACKAGING_TOOLS:-$TARGET_DIR/packaging-tools}
PATH=$PATH:$PACKAGING_TOOLS/conda/bin:$PACKAGING_TOOLS/go

install_debian_packages() {
    [ "$(dpkg-query --show --showformat '${db:Status-Status}\n' "$@" 2>&1 | sort -u)" = installed ] && return
    apt-get update -q >/dev/null
    DEBIAN_FRONTEND=noninteractive apt-get install -y -q --no-install-recommends -o DPkg::Lock::Timeout=300 "$@" >/dev/null
}

install_conda_packages() {
    local verb=create
    [ ! -d "$PACKAGING_TOOLS/conda" ] || verb=install
    command -v micromamba >/dev/null && micromamba $verb -y -q -p "$PACKAGING_TOOLS/conda" -c conda-forge "$@" >/dev/null
}

install_build_tools() {
    install_debian_packages binutils ca-certificates dpkg-dev python3 rpm zstd
    command -v helm >/dev/null || install_conda_packages kubernetes-helm=4 ||
        GOBIN=$PACKAGING_TOOLS/go go install helm.sh/helm/v4/cmd/helm@v4.2.0
}

# Also creates the Debian system in which the packages are installed.
install_test_tools() {
    install_debian_packages busybox-static containerd containernetworking-plugins curl iproute2 jq kcat mmdebstrap \
        nftables openssl runc systemd-container umoci
    [ -d "$PACKAGING_TOOLS/debian" ] && return
    rm -rf "$PACKAGING_TOOLS/debian.new" && mkdir -p "$PACKAGING_TOOLS"
    mmdebstrap --quiet --variant=minbase --include=systemd,ca-certificates,rpm,dbus bookworm "$PACKAGING_TOOLS/debian.new"
    mv "$PACKAGING_TOOLS/debian.new" "$PACKAGING_TOOLS/debian"
}

install_kubernetes() {
    hash etcd coredns kubectl kubelet kube-{apiserver,controller-manager,scheduler,proxy} 2>/dev/null ||
        install_conda_packages kubernetes-server=1.34 kubernetes-client=1.34 etcd coredns
}
