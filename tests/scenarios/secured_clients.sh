#!/usr/bin/env bash
# Unmodified clients write and read with TLS and SASL, against three brokers that use TLS among themselves. They are
# rejected without an ACL, with a wrong password, as an unknown user, and with a forged or expired token. Kafka's tools
# create the users and ACLs. Prints a table of clients and protocols.
#
#   tests/scenarios/secured_clients.sh [CLIENT…]     confluent java franz kafkajs sarama kcat; all by default
#
# Settings: PROFILE=dev. Needs openssl.
#
# Each client has a program `secured` in tests/clients, which writes a record to a topic and reads it again. It prints
# `ok`, `not authenticated`, `not authorized`, or another error. Its environment has:
#   SECURITY_PROTOCOL               SSL, SASL_SSL or SASL_PLAINTEXT
#   SSL_CERT_FILE                   the CA of the brokers' certificates
#   SSL_KEYSTORE                    certificate and private key of the client, or empty
#   SASL_MECHANISM                  or empty
#   SASL_USERNAME, SASL_PASSWORD
#   SASL_OAUTH_TOKEN                for OAUTHBEARER, or empty
set -u
. "$(dirname "${BASH_SOURCE[0]}")/../lib/test_cluster.sh"
. "$(dirname "${BASH_SOURCE[0]}")/../lib/listeners.sh"
. "$(dirname "${BASH_SOURCE[0]}")/../lib/certificates.sh"
. "$(dirname "${BASH_SOURCE[0]}")/../lib/oauth_tokens.sh"
. "$(dirname "${BASH_SOURCE[0]}")/../clients/lib.sh"
. "$(dirname "${BASH_SOURCE[0]}")/../clients/install.sh"

[ $# -gt 0 ] || set -- confluent java franz kafkajs sarama kcat
PROTOCOLS=(SSL MUTUAL PLAIN SCRAM-SHA-256 SCRAM-SHA-512 OAUTHBEARER)
declare -A LISTENER_OF=([SSL]=SSL [MUTUAL]=MUTUAL [PLAIN]=SASL_SSL [SCRAM-SHA-256]=SASL_SSL
    [SCRAM-SHA-512]=SASL_PLAINTEXT [OAUTHBEARER]=SASL_SSL)
CLASSES=$TEST_DIR/classes

install_client() {
    case $1 in
    confluent) install_python ;;
    java) javac -cp "$KAFKA_CLASSES" -d "$CLASSES" "$STOCK_DIR/java/Secured.java" ;;
    kafkajs | kcat) "install_$1" ;;
    franz | sarama) install_go "$1" ;;
    *) fail "no such client: $1" ;;
    esac
}

create_certificates() {
    create_authorities && signed_certificate admin && signed_certificate alice && create_broker_certificates
}

configure_brokers() {
    add_listeners SSL MUTUAL SASL_SSL SASL_PLAINTEXT || return
    use_broker_certificates
    use_token_issuer || return
    export MILEPOST_INTERNAL_TLS=require
    export MILEPOST_LISTENER_SECURITY_PROTOCOL_MAP=MUTUAL:SSL MILEPOST_SSL_TRUSTSTORE_LOCATION=$CA
    # shellcheck disable=SC2016 # $1 is a group of the pattern
    export MILEPOST_SSL_PRINCIPAL_MAPPING_RULES='RULE:^CN=(.*)$/$1/'
    export MILEPOST_SASL_ENABLED_MECHANISMS=PLAIN,SCRAM-SHA-256,SCRAM-SHA-512,OAUTHBEARER
    export MILEPOST_AUTHORIZER=acl MILEPOST_SUPER_USERS=User:admin MILEPOST_GROUP_INITIAL_REBALANCE_DELAY=0s
    export MILEPOST_CONFIG=$TEST_DIR/brokers.toml
    printf '[listener_name.mutual]\nssl_client_auth = "required"\n' >"$MILEPOST_CONFIG"
    printf '%s\n' security.protocol=SSL ssl.truststore.type=PEM "ssl.truststore.location=$CA" \
        ssl.keystore.type=PEM "ssl.keystore.location=$CERTIFICATES/admin.pem" >"$TEST_DIR/admin.properties"
}

# Runs one of Kafka's tools as the administrator, who has a certificate.
tool() {
    timeout 60 "${JAVA[@]}" "org.apache.kafka.tools.$1" --bootstrap-server "${LISTENER[MUTUAL]}" \
        --command-config "$TEST_DIR/admin.properties" "${@:2}"
}

creates_topics() {
    tool TopicCommand --create --topic orders --partitions 1 &&
        tool TopicCommand --create --topic salaries --partitions 1
}

creates_users() {
    local mechanism alice=(--entity-type users --entity-name alice)
    # As in Kafka, one request cannot change two credentials of a user.
    for mechanism in SCRAM-SHA-256 SCRAM-SHA-512; do
        tool ConfigCommand --alter "${alice[@]}" --add-config "$mechanism=[password=secret]" || return
    done
    tool ConfigCommand --describe "${alice[@]}" >"$TEST_DIR/users" || return
    same "$(grep -o 'SCRAM-SHA-[0-9]*=iterations=[0-9]*' "$TEST_DIR/users" | sort | tr '\n' ' ')" \
        'SCRAM-SHA-256=iterations=4096 SCRAM-SHA-512=iterations=4096 '
}

# Clients without a certificate or SASL are anonymous, also `milepost audit`.
creates_acls() {
    tool AclCommand --add --allow-principal User:alice --allow-principal User:ANONYMOUS --producer --consumer \
        --topic orders --group orders --resource-pattern-type prefixed &&
        tool AclCommand --add --allow-principal User:ANONYMOUS --operation DescribeConfigs --cluster || return
    same "$(tool AclCommand --list --principal User:alice | grep -c 'principal=User:alice, .*permissionType=ALLOW')" 5
}

# Writes a record as a client, reads it again, and checks the result.
results_in() { # RESULT CLIENT TOPIC
    local command
    case $2 in
    confluent) command=("$STOCK_BUILD/python/bin/python" "$STOCK_DIR/python/secured.py") ;;
    java) command=("${JAVA[@]}" Secured) ;;
    kafkajs) command=(env "NODE_PATH=$STOCK_BUILD/kafkajs/node_modules" node "$STOCK_DIR/kafkajs/secured.js") ;;
    kcat) command=("$STOCK_DIR/kcat/secured.sh") ;;
    franz | sarama) command=("$STOCK_BUILD/$2" secured) ;;
    esac
    command=(timeout 60 "${command[@]}" "$BOOTSTRAP" "$3" "$2-$SRANDOM")
    same "$("${command[@]}" 2>"$TEST_DIR/$2.err" | tail -n 1)" "$1" || { tail -n 10 "$TEST_DIR/$2.err" && return 1; }
}

works() { # CLIENT PROTOCOL
    local listener=${LISTENER_OF[$2]}
    BOOTSTRAP=${LISTENER[$listener]}
    export SECURITY_PROTOCOL=${listener/MUTUAL/SSL} SSL_CERT_FILE=$CA SSL_KEYSTORE=
    export SASL_MECHANISM= SASL_USERNAME=alice SASL_PASSWORD=secret SASL_OAUTH_TOKEN=
    case $2 in
    SSL) ;;
    MUTUAL) SSL_KEYSTORE=$CERTIFICATES/alice.pem ;;
    OAUTHBEARER) SASL_MECHANISM=$2 SASL_OAUTH_TOKEN=$(signed_token issuer 3600) ;;
    *) SASL_MECHANISM=$2 ;;
    esac
    results_in ok "$1" orders && results_in 'not authorized' "$1" salaries || return
    case $2 in
    SSL | MUTUAL) ;;
    OAUTHBEARER)
        SASL_OAUTH_TOKEN=$(signed_token stranger 3600) results_in 'not authenticated' "$1" orders &&
            SASL_OAUTH_TOKEN=$(signed_token issuer -60) results_in 'not authenticated' "$1" orders
        ;;
    *)
        SASL_PASSWORD=wrong results_in 'not authenticated' "$1" orders &&
            SASL_USERNAME=mallory results_in 'not authenticated' "$1" orders
        ;;
    esac
}

install_java && mkdir -p "$CLASSES" || fail "installing Kafka's tools"
KAFKA_CLASSES=$(cat "$STOCK_BUILD/kafka-tools.classpath")
# With only the first compiler, short-lived programs start twice as fast.
JAVA=(java -Xmx256m -XX:TieredStopAtLevel=1 -XX:+UseSerialGC -Dlog4j2.level=OFF -cp "$CLASSES:$KAFKA_CLASSES")
for client in "$@"; do install_client "$client" || fail "installing $client"; done
cluster_build && create_certificates >/dev/null || fail "creating certificates"
configure_brokers || fail "configuring the brokers"
cluster_start "$TEST_DIR" 3 || fail "starting the cluster"

claim kafka_topics_creates_topics creates_topics
claim kafka_configs_creates_users creates_users
claim kafka_acls_creates_acls creates_acls
table=$(printf '%-14s' client "${PROTOCOLS[@]}")
for client in "$@"; do
    row=$(printf '%-14s' "$client")
    for protocol in "${PROTOCOLS[@]}"; do
        result=ok failed=$FAILED
        # kcat has no setting for a token. It can only get one from an HTTP server.
        if [ "$client $protocol" = 'kcat OAUTHBEARER' ]; then
            result=-
        else
            claim "$client over $protocol" works "$client" "$protocol"
            [ "$FAILED" -eq "$failed" ] || result=FAILED
        fi
        row+=$(printf '%-14s' "$result")
    done
    table+=$'\n'$row
done
echo "$table"
tally secured_clients || fail "a client"
audit || fail "auditing the store"
