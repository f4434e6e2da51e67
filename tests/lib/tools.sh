# shellcheck shell=bash
# Installs pinned tools below target/, without root. To be sourced by bash.
TOOLS_DIR=${CARGO_TARGET_DIR:-$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)/target}/tools

# Installs a package of conda-forge in TOOLS_DIR/NAME-VERSION. Fails without micromamba.
install_conda() { # NAME VERSION
    local prefix=$TOOLS_DIR/$1-$2
    [ -e "$prefix/installed" ] && return
    command -v micromamba >/dev/null &&
        micromamba create -y -q -p "$prefix" -c conda-forge "$1=$2" >/dev/null && touch "$prefix/installed"
}

# Puts a program on PATH, unless it is there.
conda_program() { # PROGRAM PACKAGE VERSION
    command -v "$1" >/dev/null && return
    install_conda "$2" "$3" && export PATH=$PATH:$TOOLS_DIR/$2-$3/bin
}
