# shellcheck shell=bash disable=SC1091,SC2034
# Runs test cases with object stores on loopback. To be sourced by bash.
#
#   run_cases FUNCTION CASE…    calls `FUNCTION CASE` for each case, with its own processes, variables and TEST_DIR
#   use_server NAME             starts a server of launch.sh, and removes all access to real clouds from the environment
STORES=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
. "$STORES/../scenarios/restore_lib.sh"
. "$STORES/launch.sh"
export CLUSTER_STORES=external
# Every secret of these tests contains this text, which is also valid Base64.
SECRET=DummySecretOfTheStoreTests000000

run_cases() {
    local name failed=()
    cluster_build || fail "building the broker"
    export CLUSTER_PREBUILT=$CLUSTER_BIN
    for name in "${@:2}"; do
        if (run_case "$1" "$name"); then echo "passed: $name"; else failed+=("$name"); fi
    done
    [ ${#failed[@]} -eq 0 ] || fail "${failed[*]}"
}

run_case() { # FUNCTION CASE
    echo "=== $2"
    TEST_DIR=$TEST_DIR/$2
    CLUSTER_DIR=$TEST_DIR OUTPUT=$TEST_DIR/output HISTORY_FILE=$TEST_DIR/history.jsonl
    mkdir -p "$TEST_DIR"/{logs,home,objects}
    trap finish EXIT
    trap 'exit 130' INT TERM
    "$@"
}

use_server() {
    install_server "$1" || fail "installing $1, which needs npm (Azurite) or micromamba"
    isolate
    PORT=$(free_port)
    ENDPOINT=http://127.0.0.1:$PORT
    "launch_${1%%-*}"
}

# Each default address of credentials is disabled, or is that of identity.py.
isolate() {
    local port
    unset "${!AWS_@}" "${!GOOGLE_@}" "${!GCE_@}" "${!AZURE_@}" "${!IDENTITY_@}" "${!MINIO_@}" "${!RCLONE_@}" \
        SERVICE_ACCOUNT XDG_CONFIG_HOME MILEPOST_CONFIG {http,https,all,no}_proxy {HTTP,HTTPS,ALL,NO}_PROXY
    export CARGO_HOME=${CARGO_HOME:-$HOME/.cargo} RUSTUP_HOME=${RUSTUP_HOME:-$HOME/.rustup}
    export HOME=$TEST_DIR/home
    port=$(free_port)
    IDENTITY=127.0.0.1:$port
    serve identity "$port" python3 "$STORES/identity.py" "$port" "$TEST_DIR" "$SECRET"
    export AWS_EC2_METADATA_DISABLED=true AWS_ENDPOINT_URL=http://$IDENTITY GCE_METADATA_HOST=$IDENTITY \
        GCE_METADATA_IP=$IDENTITY IDENTITY_ENDPOINT=http://$IDENTITY/managed AZURE_AUTHORITY_HOST=http://$IDENTITY
}

free_port() { python3 "$CLUSTER_ROOT/examples/free_ports.py" $((${CLUSTER_PORTS_FROM:-9000} + 500 + ${1:-0})); } # [OFFSET]

# `cluster_stop` stops the server after the brokers.
serve() { # NAME PORT COMMAND…
    local deadline=$((SECONDS + 240))
    "${@:3}" >"$TEST_DIR/logs/$1.log" 2>&1 &
    CLUSTER_S3_PIDS+=($!)
    until (: <"/dev/tcp/127.0.0.1/$2") 2>/dev/null; do
        { kill -0 $! && [ "$SECONDS" -lt "$deadline" ]; } || fail "$1 did not start"
        sleep 0.1
    done
}

# Sets CA and SERVER_PEM.
create_server_certificate() {
    . "$STORES/../lib/certificates.sh"
    SERVER_PEM=$CERTIFICATES/server.pem
    { create_authorities >/dev/null && signed_certificate server -addext subjectAltName=IP:127.0.0.1,DNS:localhost; } ||
        fail "creating certificates"
}

# Sets RELAY_PORT.
relay() { # NAME ARGUMENT…
    RELAY_PORT=$(free_port)
    serve "$1" "$RELAY_PORT" python3 "$STORES/relay.py" "$RELAY_PORT" "${@:2}"
}

add_tls() {
    create_server_certificate
    relay store "$PORT" "$SERVER_PEM"
    CLUSTER_STORE=${CLUSTER_STORE/$ENDPOINT/https://127.0.0.1:$RELAY_PORT}
}

# Replaces the `BucketSettings` of our server.
configure() { curl -fsS -o /dev/null -X PUT "$ENDPOINT/_milepost/settings" -d "$1" || fail "settings $1"; } # JSON

replace_file() { cat >"$1.new" && mv "$1.new" "$1"; } # FILE

# From now on identity.py returns this access key or bearer token.
issue() { replace_file "$TEST_DIR/issued" <<<"$1"; } # KEY

# Replaces the keys in the environment by the variables of a pod on EKS, GKE or AKS.
use_workload_identity() {
    unset AWS_ACCESS_KEY_ID AWS_SECRET_ACCESS_KEY GOOGLE_BEARER_TOKEN AZURE_STORAGE_ACCOUNT_KEY
    export AWS_ROLE_ARN=arn:aws:iam::000000000000:role/milepost AWS_REGION=us-east-1 AZURE_CLIENT_ID=client \
        AZURE_TENANT_ID=tenant {AWS_WEB_IDENTITY,AZURE_FEDERATED}_TOKEN_FILE="$TEST_DIR/pod-token"
    printf %s "pod-$SECRET" >"$TEST_DIR/pod-token"
    issue "$KEY"
}

# Writes the output to OUTPUT. It must have no secret.
probe() { # URL ARGUMENT…
    "$CLUSTER_BIN/milepost" config check --probe-store --store "$@" >"$OUTPUT" 2>&1
    local code=$?
    expect_no_line "$SECRET"
    return "$code"
}

expect_line() { grep -Eiq -- "$1" "${2:-$OUTPUT}" || fail "'$1' is not in: $(tail "${2:-$OUTPUT}")"; } # PATTERN [FILE]

expect_no_line() { ! grep -Ei -- "$1" "${2:-$OUTPUT}" || fail "'$1' is in ${2:-the output}"; } # PATTERN [FILE]

accepted() { probe "$@" || fail "$1 is refused: $(cat "$OUTPUT")"; } # URL ARGUMENT…

# The output must be one line with the cause.
refused() { # PATTERN URL
    ! probe "$2" || fail "$2 is accepted"
    cat "$OUTPUT"
    expect_line "$1"
    [ "$(wc -l <"$OUTPUT")" -eq 1 ] || fail "more than one line for $2"
}
