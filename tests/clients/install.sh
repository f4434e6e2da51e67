# shellcheck shell=bash
# Installs unmodified clients from their registries into STOCK_BUILD, each once. To be sourced by bash.
STOCK_DIR=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
STOCK_BUILD=${CARGO_TARGET_DIR:-$(cd "$STOCK_DIR/../.." && pwd)/target}/clients

. "$STOCK_DIR/../lib/tools.sh"

install_python() {
    local stamp=$STOCK_BUILD/python/installed
    [ "$stamp" -nt "$STOCK_DIR/python/requirements.txt" ] && return
    python3 -m venv "$STOCK_BUILD/python" &&
        "$STOCK_BUILD/python/bin/pip" install -q -r "$STOCK_DIR/python/requirements.txt" && touch "$stamp"
}

# Apache Kafka's tools and clients, and their class path. With the profile connect, mirror or streams also those libraries.
install_java() { # [PROFILE]
    local classpath=$STOCK_BUILD/kafka-${1:-tools}.classpath
    [ "$classpath" -nt "$STOCK_DIR/java/pom.xml" ] && return
    mkdir -p "$STOCK_BUILD" && mvn -q -B -Dstyle.color=never -f "$STOCK_DIR/java/pom.xml" ${1:+-P"$1"} \
        dependency:build-classpath -Dmdep.outputFile="$classpath"
}

install_kafkajs() {
    local there=$STOCK_BUILD/kafkajs
    [ "$there/installed" -nt "$STOCK_DIR/kafkajs/package.json" ] && return
    mkdir -p "$there" && cp "$STOCK_DIR/kafkajs/package.json" "$there/" &&
        npm install --silent --no-audit --no-fund --no-package-lock --prefix "$there" && touch "$there/installed"
}

install_go() { # NAME is a directory next to this file
    (cd "$STOCK_DIR/$1" && go build -o "$STOCK_BUILD/$1" .)
}

# Prints a version of Python for which this version of confluent-kafka has a wheel.
python_for() { if [[ $1 == 1.* ]]; then echo 3.10; else echo 3.11; fi; } # VERSION

# An older release of a client, in TOOLS_DIR/NAME-VERSION.
install_older() { # NAME VERSION
    case $1 in
    librdkafka)
        install_conda python "$(python_for "$2")" &&
            install_once "$1-$2" "$TOOLS_DIR/python-$(python_for "$2")/bin/python" -m pip install -q --root-user-action ignore \
                --only-binary :all: --no-compile "confluent-kafka==$2" --target
        ;;
    java) install_once "$1-$2" copy_java_client "$2" ;;
    # older.mod has the version.
    *) (cd "$STOCK_DIR/$1" && grep -qF " v$2" older.mod && go build -modfile older.mod -o "$TOOLS_DIR/$1-$2/$1" .) ;;
    esac
}

copy_java_client() { # VERSION DIRECTORY
    mvn -q -B -Dstyle.color=never -f "$STOCK_DIR/java/older.xml" -Dkafka.version="$1" dependency:copy-dependencies \
        -DoutputDirectory="$2"
}

install_kcat() { debian_program kcat kcat; }

# Call this before a cluster starts: beside a compiler, brokers and clients can miss their timeouts.
install_clients() { # NAME[@VERSION]…
    local name
    for name in "$@"; do
        case $name in
        *@*) install_older "${name%@*}" "${name#*@}" ;;
        librdkafka) install_python ;;
        java | kafkajs | kcat) "install_$name" ;;
        *) install_go "$name" ;;
        esac || return
    done
}
