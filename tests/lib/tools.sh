# shellcheck shell=bash
# Installs tools below target/, without root. To be sourced by bash.
TOOLS_DIR=$(realpath -m "${CARGO_TARGET_DIR:-$(dirname "${BASH_SOURCE[0]}")/../../target}/tools")

# Runs `COMMAND… DIRECTORY` to create TOOLS_DIR/NAME, unless it has succeeded before. Concurrent calls wait.
install_once() ( # NAME COMMAND…
    local prefix=$TOOLS_DIR/$1
    mkdir -p "$TOOLS_DIR" && exec 9>"$prefix.lock" && flock 9 || exit
    [ -e "$prefix/installed" ] || { rm -rf "$prefix" && "${@:2}" "$prefix" >&2 && touch "$prefix/installed"; }
)

# Installs a package of conda-forge in TOOLS_DIR/NAME-VERSION. Fails without micromamba.
install_conda() { # NAME VERSION
    [ -e "$TOOLS_DIR/$1-$2/installed" ] && return
    command -v micromamba >/dev/null && install_once "$1-$2" micromamba create -y -q -c conda-forge "$1=$2" -p
}

# Puts a program on PATH, unless it is there.
conda_program() { # PROGRAM PACKAGE VERSION
    command -v "$1" >/dev/null && return
    install_conda "$2" "$3" && export PATH=$PATH:$TOOLS_DIR/$2-$3/bin
}

# Unpacks a package of the system's distribution, and the dependencies that the system lacks, in TOOLS_DIR/PACKAGE.
install_debian() { install_once "$1" unpack_debian "$1"; } # PACKAGE

# Puts a program on PATH, unless it is there. `type -P` ignores a function with its name.
debian_program() { # PROGRAM PACKAGE
    type -P "$1" >/dev/null && return
    install_debian "$2" && export PATH=$PATH:$TOOLS_DIR/$2/wrappers && type -P "$1" >/dev/null && return
    echo "$1 is not on PATH and could not be downloaded: install it" >&2
    return 1
}

unpack_debian() { # PACKAGE DIRECTORY
    local apt=$2/apt file libraries
    command -v apt-get >/dev/null || { echo "there is no apt-get to download $1" && return 1; }
    mkdir -p "$apt"/{lists,archives}/partial "$2/wrappers" || return
    # The system's hooks write to directories of root.
    cat >"$apt/config" <<END
Dir::State::Lists "$apt/lists";
Dir::Cache "$apt";
Dir::Cache::Archives "$apt/archives";
Debug::NoLocking "true";
Acquire::Languages "none";
#clear APT::Update;
END
    apt-get -qq -c "$apt/config" update &&
        apt-get -qq -c "$apt/config" install --download-only --reinstall --no-install-recommends "$1" || return
    for file in "$apt"/archives/*.deb; do dpkg-deb --extract "$file" "$2" || return; done
    rm -rf "$apt"
    # Only these programs get the libraries: our own clients link another version of librdkafka.
    libraries=$(find "$2" -name 'lib*.so.*' -printf '%h\n' | sort -u | paste -sd :)
    for file in "$2"/usr/bin/*; do
        [ -x "$file" ] || continue
        printf '#!/usr/bin/env bash\nLD_LIBRARY_PATH=%q exec %q "$@"\n' "$libraries" "$file" |
            install /dev/stdin "$2/wrappers/${file##*/}" || return
    done
}
