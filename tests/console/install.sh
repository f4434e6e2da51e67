# shellcheck shell=bash
# Installs Chromium and the scripts that drive it. To be sourced by bash, after tests/lib/test_cluster.sh.

install_browser() {
    local here=$CLUSTER_ROOT/tests/console there=$STOCK_BUILD/console
    if ! command -v chromium >/dev/null; then
        { [ "$EUID" -eq 0 ] && command -v apt-get >/dev/null; } || fail "chromium is not on PATH: install it, and the font Inter"
        apt-get update -q >/dev/null && DEBIAN_FRONTEND=noninteractive apt-get install -y -q chromium fonts-inter >/dev/null || return
    fi
    mkdir -p "$there" && cp "$here"/*.js "$there/" || return
    [ "$there/installed" -nt "$here/package.json" ] && return
    cp "$here/package.json" "$there/" &&
        npm install --silent --no-audit --no-fund --no-package-lock --prefix "$there" && touch "$there/installed"
}
