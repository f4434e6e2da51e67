# shellcheck shell=bash
# A cluster in three zones with clients, and a Prometheus that scrapes it. To be sourced by bash.
#
# Everything that runs is first copied to the directory of the test, so the checkout may change in the meantime.
. "$(dirname "${BASH_SOURCE[0]}")/../lib/test_cluster.sh"
. "$CLUSTER_ROOT/tests/clients/install.sh"

COPY=$TEST_DIR/copy
LOAD_PIDS=()

install_prometheus() { debian_program prometheus prometheus && debian_program promtool prometheus; }

prepare_monitoring() {
    install_prometheus && install_python && cluster_build || fail "installing the tools"
    mkdir -p "$COPY/bin/examples"
    cp "$CLUSTER_ROOT"/packaging/monitoring/* "$CLUSTER_ROOT"/tests/monitoring/*.py \
        "$CLUSTER_ROOT"/docs/{metrics,runbooks}.md "$COPY/" && cp "$CLUSTER_BIN/milepost" "$COPY/bin/" &&
        cp "$CLUSTER_BIN/examples/s3_server" "$COPY/bin/examples/" || fail "copying the files"
    CLUSTER_PREBUILT=$COPY/bin
}

free_port() { python3 "$CLUSTER_ROOT/examples/free_ports.py" $((${CLUSTER_PORTS_FROM:-9000} + $1)); }

# monitor COMMAND [ARGUMENT…]: see monitor.py.
monitor() { PROMETHEUS=${PROMETHEUS:-} python3 "$COPY/monitor.py" "$@"; }

# clients COMMAND [ARGUMENT…]: see clients.py.
clients() { "$STOCK_BUILD/python/bin/python" "$COPY/clients.py" "$CLUSTER_BOOTSTRAP" "$@"; }

# start_clients COMMAND [ARGUMENT…]: the same in the background. Sets CLIENTS_PID.
start_clients() {
    "$STOCK_BUILD/python/bin/python" "$COPY/clients.py" "$CLUSTER_BOOTSTRAP" "$@" >>"$CLUSTER_DIR/logs/clients.log" 2>&1 &
    CLIENTS_PID=$!
}

stop_processes() {
    kill "$@" 2>/dev/null
    wait "$@" 2>/dev/null
    return 0
}

# start_load RECORDS_PER_SECOND [RECORD_BYTES]: a producer and a consumer group in each zone.
start_load() {
    local zone
    LOAD_PIDS=()
    for zone in az1 az2 az3; do
        clients create "events-$zone" || fail "creating a topic"
        start_clients produce "events-$zone" "$zone" "$@"
        LOAD_PIDS+=("$CLIENTS_PID")
        start_clients consume "events-$zone" "$zone"
        LOAD_PIDS+=("$CLIENTS_PID")
    done
}

# start_prometheus original|scaled: uses the example configuration, with the addresses of the cluster.
start_prometheus() {
    monitor configure "$1" "$CLUSTER_DIR" "${CLUSTER_METRICS[@]}" || fail "configuring Prometheus"
    PROMETHEUS=127.0.0.1:$(free_port 90)
    prometheus --config.file "$CLUSTER_DIR/prometheus.yml" --storage.tsdb.path "$CLUSTER_DIR/prometheus" \
        --web.listen-address "$PROMETHEUS" >"$CLUSTER_DIR/logs/prometheus.log" 2>&1 &
    PROMETHEUS_PID=$!
    monitor wait-for 'count(up == 1) == 4' || fail "Prometheus does not scrape all targets"
}
