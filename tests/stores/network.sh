#!/usr/bin/env bash
# Stores with a private CA, behind a proxy, with the bucket in the host name, and without TLS. The test has its own network
# namespace with only loopback, and its own /etc/hosts.
#
#   tests/stores/network.sh [CASE…]
set -u
# shellcheck source=lib.sh
. "$(dirname "${BASH_SOURCE[0]}")/lib.sh"

ca_bundle() {
    use_server s3
    add_tls
    AWS_CA_BUNDLE=$CA accepted "$CLUSTER_STORE"
    refused certificate "$CLUSTER_STORE"
    SSL_CERT_FILE=$CA AWS_CA_BUNDLE=$TEST_DIR/missing.pem accepted "$CLUSTER_STORE"
    expect_line 'warn.*AWS_CA_BUNDLE'
}

# The probe must pass, and ask a new proxy for exactly these hosts.
expect_tunnels() { # HOSTS URL
    local hosts
    relay proxy
    HTTP_PROXY=http://127.0.0.1:$RELAY_PORT HTTPS_PROXY=http://127.0.0.1:$RELAY_PORT accepted "$2"
    hosts=$(sed 's/^CONNECT \(.*\):.*/\1/' "$TEST_DIR/logs/proxy.log" | sort -u | xargs)
    [ "$hosts" = "$1" ] || fail "$2 with NO_PROXY=${NO_PROXY:-}: tunnels to '$hosts', not '$1'"
}

# The store is at 127.0.0.1, and the token endpoint at localhost.
expect_proxy_for_store_and_tokens() {
    use_workload_identity
    relay tokens "${IDENTITY#*:}" "$SERVER_PEM"
    export {AWS_ENDPOINT_URL_STS,AZURE_AUTHORITY_HOST}="https://localhost:$RELAY_PORT"
    expect_tunnels '127.0.0.1 localhost' "$CLUSTER_STORE&proxy=env"
    NO_PROXY=localhost expect_tunnels 127.0.0.1 "$CLUSTER_STORE&proxy=env"
    NO_PROXY=127.0.0.0/8 expect_tunnels localhost "$CLUSTER_STORE&proxy=env"
    expect_tunnels '' "$CLUSTER_STORE"
}

proxy_s3() {
    use_server s3
    add_tls
    AWS_CA_BUNDLE=$CA expect_proxy_for_store_and_tokens
}

proxy_az() {
    use_server azurite_oauth
    expect_proxy_for_store_and_tokens
}

# Requests to the metadata server must not use the proxy.
proxy_gs() {
    use_server gcs
    add_tls
    use_workload_identity
    SSL_CERT_FILE=$CA expect_tunnels localhost "${CLUSTER_STORE/127.0.0.1/localhost}&proxy=env"
}

# Sets NAMED_ENDPOINT, and REQUESTS to a file with all requests.
use_named_server() {
    local port
    port=$(free_port 1)
    DOMAIN=store.test:$port use_server s3
    serve requests "$port" python3 "$STORES/relay.py" "$port" "$PORT"
    NAMED_ENDPOINT=http://store.test:$port REQUESTS=$TEST_DIR/logs/requests.log
}

virtual_host() {
    use_named_server
    accepted "${CLUSTER_STORE/$ENDPOINT/$NAMED_ENDPOINT}&addressing=virtual" --allow-store-without-tls true
    expect_line '^host: milepost.store.test' "$REQUESTS"
    expect_no_line '^host: store.test' "$REQUESTS"
    AWS_ENDPOINT_URL=$NAMED_ENDPOINT accepted 's3://milepost/cluster?region=us-east-1&addressing=path'
    expect_line '^host: store.test' "$REQUESTS"
}

endpoint_without_tls() {
    use_named_server
    AWS_ENDPOINT_URL=$NAMED_ENDPOINT accepted 's3://milepost/cluster?region=us-east-1'
    expect_line '^x-amz-content-sha256: [0-9a-f]{64}' "$REQUESTS"
    expect_no_line UNSIGNED-PAYLOAD "$REQUESTS"
    expect_line 'warn.*(TLS|unencrypted)'
}

if [ "${1:-}" != --in-namespace ]; then
    { cluster_build && install_server azurite; } || fail "building the broker and installing Azurite"
    echo '127.0.0.1 localhost store.test milepost.store.test' >"$TEST_DIR/hosts"
    export TEST_DIR CLUSTER_PREBUILT=$CLUSTER_BIN
    # shellcheck disable=SC2016 # expanded in the namespace
    exec unshare --net --mount sh -c 'ip link set lo up && mount --bind "$TEST_DIR/hosts" /etc/hosts && exec "$@"' \
        sh "$0" --in-namespace "$@"
fi
shift
[ $# -gt 0 ] || set -- ca_bundle proxy_{s3,gs,az} virtual_host endpoint_without_tls
run_cases eval "$@"
