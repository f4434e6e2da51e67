#!/usr/bin/env bash
# Debezium's embedded engine captures a table of PostgreSQL, and stores its offsets in Milepost. The topic equals the table, and has
# each event once: after the snapshot, after inserts, updates and deletes, and after a restart during which the table has changed
# and all brokers were killed. Needs micromamba.
set -u
# shellcheck source=lib.sh
. "$(dirname "${BASH_SOURCE[0]}")/lib.sh"

# PostgreSQL refuses to run as root, and the user nobody may have no access to target/ and TEST_DIR. So only its packages are in target/.
POSTGRES=$(mktemp -d) AS_OWNER=()
[ "$EUID" -ne 0 ] || AS_OWNER=(setpriv --reuid nobody --regid "$(id -g nobody)" --clear-groups)

install_postgres() {
    CONDA_PKGS_DIRS=$TOOLS_DIR/conda-packages micromamba create -y -q -c conda-forge -p "$POSTGRES/server" postgresql=17 || return
    [ "$EUID" -ne 0 ] || chown nobody "$POSTGRES"
}

pg_ctl() { "${AS_OWNER[@]}" env -C "$POSTGRES" server/bin/pg_ctl -D data --silent --timeout "$SECONDS_MAX" "$@"; }

start_postgres() {
    PGPORT=$(python3 "$CLUSTER_ROOT/examples/free_ports.py" "$KAFKA_PORTS_FROM") || return
    export PGPORT PGHOST=127.0.0.1 PGUSER=postgres PGDATABASE=postgres
    pg_ctl init -o "-U $PGUSER --auth trust --encoding UTF8 --no-locale --no-sync" &&
        pg_ctl start -o "-h $PGHOST -k '' -c wal_level=logical"
}

stop_all() {
    local code=$?
    [ ! -e "$POSTGRES/data/postmaster.pid" ] || pg_ctl stop --mode immediate
    rm -rf "$POSTGRES"
    (exit "$code")
    stop_clusters
}
trap stop_all EXIT

install_postgres || fail "installing PostgreSQL"
build_application debezium DebeziumCapture.java
start_milepost
start_postgres >"$TEST_DIR/milepost/logs/postgres.log" 2>&1 || fail "starting PostgreSQL"
run_cases "$APPLICATIONS_DIR/debezium.py" "$POSTGRES/server/bin/psql"
