# shellcheck shell=bash
# Certificates for the brokers and their clients. To be sourced by bash, after test_cluster.sh. Needs openssl.
#
#   create_authorities                  after `cluster_build`: a CA for clients and one for connections between brokers
#   create_client_authority             only the CA for clients
#   certificate NAME [OPTION…]          creates NAME.pem in CERTIFICATES, with a private key and its certificate
#   signed_certificate NAME [OPTION…]   the same, signed by the CA for clients
#   create_broker_certificates          creates kafka-N.pem in CERTIFICATES, and broker-N.pem with its key in INTERNAL
#   use_broker_certificates             before `cluster_start`: adds them to the settings of the brokers
INTERNAL=$TEST_DIR/internal CERTIFICATES=$TEST_DIR/certificates
CA=$CERTIFICATES/ca.pem CA_KEY=$CERTIFICATES/ca-key.pem

certificate() { # NAME [OPTION…]
    openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -noenc -days 2 -subj "/CN=$1" \
        -keyout "$CERTIFICATES/$1.pem" -out "$CERTIFICATES/$1.pem" "${@:2}" 2>>"$CERTIFICATES/openssl.log"
}

signed_certificate() { # NAME [OPTION…]
    certificate "$1" -CA "$CA" -CAkey "$CA_KEY" -addext basicConstraints=critical,CA:FALSE "${@:2}"
}

# As in docs/security.md.
create_client_authority() {
    mkdir -p "$CERTIFICATES" && certificate ca -keyout "$CA_KEY" -addext keyUsage=critical,keyCertSign,cRLSign
}

create_authorities() {
    create_client_authority &&
        "$CLUSTER_BIN/milepost" certificate ca "$INTERNAL" && "$CLUSTER_BIN/milepost" certificate reader "$INTERNAL"
}

create_broker_certificates() {
    local n
    for n in $(seq "${CLUSTER_BROKERS:-3}"); do
        signed_certificate "kafka-$n" -addext subjectAltName=IP:127.0.0.1 || return
        "$CLUSTER_BIN/milepost" certificate broker "$INTERNAL" --id "$n" || return
    done
}

use_broker_certificates() {
    local n
    for n in $(seq "${CLUSTER_BROKERS:-3}"); do
        CLUSTER_ARGS[n]="--ssl-keystore-location $CERTIFICATES/kafka-$n.pem"
        CLUSTER_ARGS[n]+=" --internal-tls-certificate $INTERNAL/broker-$n.pem"
        CLUSTER_ARGS[n]+=" --internal-tls-key $INTERNAL/broker-$n-key.pem"
    done
    # Brokers have certificates of their own. The commands that read their state use that of the reader.
    export MILEPOST_INTERNAL_TLS_CA=$INTERNAL/ca.pem
    export MILEPOST_INTERNAL_TLS_CERTIFICATE=$INTERNAL/reader.pem
    export MILEPOST_INTERNAL_TLS_KEY=$INTERNAL/reader-key.pem
}
