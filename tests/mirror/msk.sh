#!/usr/bin/env bash
# Mirrors and commands log in as they would to Amazon MSK. A TLS gate before each broker of Apache Kafka takes the place of MSK's login,
# and a local server that of STS. The keys are dummies, and nothing contacts AWS.
#
# - Each token has the parameters and the signature that AWS's signer for Python computes for the same keys and second.
# - Both forms of AWS's guide, and a role whose credentials expire within seconds, copy across several sessions without a problem.
# - Commands log in with the same file. Missing credentials and a wrong key are reported. `--acls` warns that policies are not copied.
# - Kafka's racks are zone ids. Without `zone_aliases` the commands name them. With it, no byte is copied in another zone.
#
# Settings: KAFKA_VERSION, PROFILE=dev. Needs a JDK with Maven, and openssl.
set -u
# shellcheck source=lib.sh
. "$(dirname "${BASH_SOURCE[0]}")/lib.sh"
# shellcheck source=../lib/certificates.sh
. "$MIRROR_DIR/../lib/certificates.sh"

SIGNER=msk-signer-1.0.2
{
    install_python && (as_kafka install_kafka) >/dev/null && cluster_build &&
        install_once $SIGNER "$STOCK_BUILD/python/bin/pip" install -q aws-msk-iam-sasl-signer-python==1.0.2 boto{3,core}==1.45.13 --target
} || fail "installing the clients, Kafka and AWS's signer"
CLUSTER_PREBUILT=$CLUSTER_BIN PYTHONPATH+=:$TOOLS_DIR/$SIGNER

mkdir -p "$TEST_DIR/home"
{ create_client_authority && signed_certificate gate -addext subjectAltName=IP:127.0.0.1; } || fail "creating certificates"

# Three listeners of Kafka, their gates, and STS.
first=$((KAFKA_PORTS_FROM + 401))
mapfile -t ports < <(seq "$first" $((first + 6)) | xargs python3 "$CLUSTER_ROOT/examples/free_ports.py")
for n in 1 2 3; do KAFKA_LISTENERS[n]=,GATE://127.0.0.1:${ports[n - 1]}; done
KAFKA_PROPERTIES=listener.security.protocol.map=PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,GATE:PLAINTEXT
export CERTIFICATES INNER_PORTS="${ports[*]:0:3}" GATE_PORTS="${ports[*]:3:3}"

kafka_launch() { # N
    local plain
    plain=$(cut -d , -f "$1" <<<"$KAFKA_BOOTSTRAP")
    printf '%s\n' "broker.rack=euw1-az$1" "advertised.listeners=PLAINTEXT://$plain,GATE://127.0.0.1:${ports[$1 + 2]}" \
        >>"$KAFKA_DIR/broker-$1.properties"
    as_kafka kafka_serve "$1" &
    KAFKA_PIDS[$1]=$!
}

restart_with_aliases() { # ALIASES
    local n
    cluster_stop
    for n in 1 2 3; do MILEPOST_ZONE_ALIASES=$1 cluster_launch_broker "$n"; done
    cluster_wait_ready
}

unset "${!AWS_@}"
export HOME=$TEST_DIR/home AWS_EC2_METADATA_DISABLED=true AWS_REGION=eu-west-1 AWS_ENDPOINT_URL_STS=http://127.0.0.1:${ports[6]}
export AWS_ACCESS_KEY_ID=dummy AWS_SECRET_ACCESS_KEY=dummy-secret
CLUSTER_STORES=directory

start_clusters
export METRICS="${CLUSTER_METRICS[*]}"
run_cases "$MIRROR_DIR/msk.py"
