#!/usr/bin/env bash
# Uses the commands `topics`, `groups` and `brokers` against three brokers in three zones, and checks their effects with
# kcat. Then the same with TLS, SASL and ACLs.
#
#   tests/scenarios/admin_commands.sh
#
# Settings: PROFILE=dev. Needs openssl.
set -u
. "$(dirname "${BASH_SOURCE[0]}")/../lib/test_cluster.sh"
. "$(dirname "${BASH_SOURCE[0]}")/../lib/listeners.sh"
. "$(dirname "${BASH_SOURCE[0]}")/../lib/certificates.sh"
. "$(dirname "${BASH_SOURCE[0]}")/../lib/oauth_tokens.sh"
. "$(dirname "${BASH_SOURCE[0]}")/../clients/lib.sh"
. "$(dirname "${BASH_SOURCE[0]}")/../clients/install.sh"

milepost() { "$CLUSTER_BIN/milepost" "$@"; }
# value EXPRESSION ARGUMENT…: evaluates Python on `d`, the JSON that the command prints.
value() { milepost "${@:2}" --json | python3 -c "import json,sys; d=json.load(sys.stdin); print($1)"; }
# exits CODE PATTERN ARGUMENT…: checks the exit code and the output.
exits() {
    local output code
    output=$(milepost "${@:3}" 2>&1)
    code=$?
    [ "$code" = "$1" ] && grep -Eq -- "$2" <<<"$output" && return
    printf 'milepost %s: expected exit code %s and /%s/, found %s:\n%s\n' "${*:3}" "$1" "$2" "$code" "$output"
    return 1
}
kcat() { timeout 60 kcat -b "$CLUSTER_BOOTSTRAP" "$@"; }
partition_count() { kcat -L | sed -n "s/.*topic \"$1\" with \([0-9]*\) partitions.*/\1/p"; }
offsets() { value "[p['committed_offset'] for t in d['topics'] for p in t['partitions']]" groups describe "$1"; }

creates_topics() {
    exits 0 'created: partitions 2, replication factor 3' topics create orders --partitions 2 --config retention.ms=3600000 &&
        same "$(partition_count orders)" 2 &&
        exits 1 'already exists' topics create orders &&
        same "$(value "d['changed']" topics create orders --if-not-exists)" False &&
        exits 1 InvalidReplicationFactor topics create wide --replication-factor 9 &&
        exits 1 InvalidTopic topics create 'a b' &&
        exits 1 'no.such' topics create other --config no.such=1 &&
        exits 2 KEY=VALUE topics create other --config retention.ms
}

alters_topics() {
    local configs=("d['configs']" topics describe orders)
    exits 0 changed topics alter orders --partitions 3 --config cleanup.policy=delete --delete-config retention.ms &&
        same "$(partition_count orders)" 3 && until_true exits 0 '^configs cleanup.policy=delete$' topic orders &&
        exits 1 InvalidPartitions topics alter orders --partitions 1 --config retention.ms=1 &&
        same "$(value "${configs[@]}")" "{'cleanup.policy': 'delete'}" &&
        exits 1 UnknownTopicOrPartition topics alter missing --config retention.ms=1 &&
        exits 2 required topics alter orders
}

lists_topics() {
    seq 1 10 | kcat -P -t orders -p 0 && sleep 1 && date -u +%FT%T.%3NZ >"$TEST_DIR/between" &&
        seq 11 15 | kcat -P -t orders -p 0 && seq 101 104 | kcat -P -t orders -p 1 &&
        exits 0 '^orders +3 +3 +19 +[0-9.]+ .*B +cleanup.policy=delete$' topics list &&
        same "$(value "[p['high_watermark'] for p in d['partitions']]" topics describe orders)" '[15, 4, 0]' &&
        exits 1 'does not exist' topics describe missing
}

resets_offsets() {
    exits 1 'does not exist' groups describe billing && exits 1 'does not exist' groups reset billing --to-latest &&
        exits 0 'nothing was changed' groups reset billing --topic orders --to-latest &&
        same "$(value "d['groups']" groups list)" '[]' &&
        exits 0 'are committed' groups reset billing --topic orders --to-latest --execute &&
        same "$(offsets billing)" '[15, 4, 0]' &&
        exits 0 '^orders +0 +15 +0 +15$' groups reset billing --to-earliest && same "$(offsets billing)" '[15, 4, 0]' &&
        milepost groups reset billing --to-earliest --execute && same "$(offsets billing)" '[0, 0, 0]' &&
        milepost groups reset billing --to-offset 7 --execute && same "$(offsets billing)" '[7, 4, 0]' &&
        milepost groups reset billing --to-time 1h --topic orders:1 --execute && same "$(offsets billing)" '[7, 0, 0]' &&
        milepost groups reset billing --to-time 2999-01-01T00:00:00Z --execute && same "$(offsets billing)" '[15, 4, 0]' &&
        milepost groups reset billing --to-time "$(cat "$TEST_DIR/between")" --execute &&
        exits 0 '^billing +classic +Empty +0 +1 +9 +[0-9.]+$' groups list &&
        same "$(kcat -G billing -q -e orders | sort -n | xargs)" '11 12 13 14 15 101 102 103 104' &&
        exits 1 'no partition 9' groups reset billing --to-latest --topic orders:9 &&
        exits 1 'does not exist' groups reset billing --to-latest --topic missing && same "$(partition_count missing)" '' &&
        exits 2 required groups reset billing && exits 2 'cannot be used' groups reset billing --to-latest --to-earliest
}

does_not_reset_a_group_with_members() {
    timeout 60 kcat -b "$CLUSTER_BOOTSTRAP" -X client.id=biller -G billing -q orders >/dev/null 2>&1 &
    local consumer=$! code
    until_true exits 0 '^orders +0 +15 +15 +0 +0.0 +biller$' groups describe billing &&
        exits 0 'stop the consumers' groups reset billing --to-earliest &&
        exits 1 'has members' groups reset billing --to-earliest --execute && same "$(offsets billing)" '[15, 4, 0]'
    code=$?
    kill "$consumer"
    return "$code"
}

deletes_topics() {
    exits 0 deleted topics delete orders && same "$(partition_count orders)" '' &&
        exits 1 UnknownTopicOrPartition topics delete orders && exits 0 'does not exist' topics delete orders --if-exists &&
        same "$(value "d['topics']" topics list)" '[]' && exits 0 __consumer_offsets topics list --all
}

lists_and_drains_brokers() {
    same "$(value "[(b['broker'], b['zone']) for b in d['brokers']]" brokers list)" "[(1, 'az1'), (2, 'az2'), (3, 'az3')]" &&
        same "$(value "d['broker'], d['drained']" brokers drain 3)" '3 True' && exits 0 '^ +3 +az3 .* draining' brokers list &&
        same "$(value "d['drained']" brokers drain 3 --cancel)" False && exits 1 'not running' brokers drain 9
}

names_the_address_that_does_not_respond() {
    exits 1 '127.0.0.1:1: Connection refused' topics list --bootstrap 127.0.0.1:1 &&
        exits 0 TOPIC topics list --bootstrap "127.0.0.1:1,${CLUSTER_KAFKA[2]}"
}

as_admin() { "$@" --bootstrap "${LISTENER[MUTUAL]}" --client-tls-ca "$CA" --client-tls-certificate "$CERTIFICATES/admin.pem"; }
as_alice() { "${@:2}" --bootstrap "${LISTENER[SASL_SSL]}" --client-tls-ca "$CA" --sasl-mechanism "$1" --sasl-username alice; }
tool() {
    timeout 60 java -Xmx256m -XX:TieredStopAtLevel=1 -Dlog4j2.level=OFF -cp "$(cat "$STOCK_BUILD/kafka-tools.classpath")" \
        "org.apache.kafka.tools.$1" --bootstrap-server "${LISTENER[MUTUAL]}" --command-config "$TEST_DIR/admin.properties" "${@:2}"
}

works_with_a_client_certificate() {
    as_admin exits 0 created topics create salaries && as_admin exits 0 '^salaries' topics list &&
        as_admin exits 0 'again' brokers drain 2 --cancel &&
        exits 1 'client-tls-ca' topics list --bootstrap "${LISTENER[MUTUAL]}" &&
        exits 1 'UnknownIssuer' topics list --bootstrap "${LISTENER[MUTUAL]}" --client-tls-ca "$INTERNAL/ca.pem"
}

grants_alice_her_own_topics() {
    tool ConfigCommand --alter --entity-type users --entity-name alice --add-config 'SCRAM-SHA-256=[password=secret]' &&
        tool ConfigCommand --alter --entity-type users --entity-name alice --add-config 'SCRAM-SHA-512=[password=secret]' &&
        tool AclCommand --add --allow-principal User:alice --operation All --topic alice --group alice \
            --resource-pattern-type prefixed
}

applies_acls() { # MECHANISM
    export MILEPOST_SASL_PASSWORD=secret
    # Spaces are not part of a token.
    if [ "$1" = OAUTHBEARER ]; then MILEPOST_SASL_PASSWORD="$(signed_token issuer 3600) "; fi
    as_alice "$1" exits 0 created topics create "alice-$1" &&
        as_alice "$1" exits 0 committed groups reset alice --topic "alice-$1" --to-latest --execute &&
        as_alice "$1" exits 1 TopicAuthorizationFailed topics create bob &&
        as_alice "$1" exits 1 TopicAuthorizationFailed topics alter salaries --partitions 2 &&
        as_alice "$1" exits 1 TopicAuthorizationFailed topics delete salaries &&
        as_alice "$1" exits 1 GroupAuthorizationFailed groups reset bob --topic "alice-$1" --to-latest --execute &&
        as_alice "$1" exits 1 ClusterAuthorizationFailed groups list &&
        echo wrong >"$TEST_DIR/wrong" && as_alice "$1" exits 1 SASL topics create alice-2 --sasl-password-file "$TEST_DIR/wrong"
}

reads_with_only_the_internal_port() {
    exits 0 '^alice +classic' groups list --internal "${CLUSTER_INTERNAL[1]}" &&
        exits 2 internal topics delete salaries --internal "${CLUSTER_INTERNAL[1]}"
}

secure_brokers() {
    create_authorities && signed_certificate admin && create_broker_certificates && add_listeners MUTUAL SASL_SSL &&
        use_token_issuer || return
    use_broker_certificates
    export MILEPOST_INTERNAL_TLS=require MILEPOST_AUTHORIZER=acl MILEPOST_SUPER_USERS=User:CN=admin
    export MILEPOST_LISTENER_SECURITY_PROTOCOL_MAP=MUTUAL:SSL MILEPOST_SSL_TRUSTSTORE_LOCATION=$CA
    export MILEPOST_SASL_ENABLED_MECHANISMS=PLAIN,SCRAM-SHA-256,SCRAM-SHA-512,OAUTHBEARER
    export MILEPOST_CONFIG=$TEST_DIR/brokers.toml
    printf '[listener_name.mutual]\nssl_client_auth = "required"\n' >"$MILEPOST_CONFIG"
    printf '%s\n' security.protocol=SSL ssl.truststore.type=PEM "ssl.truststore.location=$CA" \
        ssl.keystore.type=PEM "ssl.keystore.location=$CERTIFICATES/admin.pem" >"$TEST_DIR/admin.properties"
}

install_kcat && install_java || fail "installing the clients"
export MILEPOST_GROUP_INITIAL_REBALANCE_DELAY=0s
cluster_start "$TEST_DIR/plain" 3 || fail "starting the cluster"
export MILEPOST_BOOTSTRAP=$CLUSTER_BOOTSTRAP
for name in creates_topics alters_topics lists_topics resets_offsets does_not_reset_a_group_with_members deletes_topics \
    lists_and_drains_brokers names_the_address_that_does_not_respond; do
    claim "$name" "$name"
done
unset MILEPOST_BOOTSTRAP
[ "$FAILED" -eq 0 ] || fail "a command"
cluster_stop

secure_brokers >/dev/null || fail "creating certificates"
cluster_start "$TEST_DIR/secured" 3 || fail "starting the secured cluster"
for name in works_with_a_client_certificate grants_alice_her_own_topics; do claim "$name" "$name"; done
for mechanism in PLAIN SCRAM-SHA-256 SCRAM-SHA-512 OAUTHBEARER; do claim "applies_acls $mechanism" applies_acls "$mechanism"; done
claim reads_with_only_the_internal_port reads_with_only_the_internal_port
tally admin_commands || fail "a command"
