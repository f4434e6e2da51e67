#!/usr/bin/env bash
# `milepost config` and `milepost completions`: faulty configurations are rejected with the setting and the reason, no
# secret is printed, and a setting that differs between three running brokers is found.
#
# Settings: PROFILE=dev. Needs openssl.
set -u
. "$(dirname "${BASH_SOURCE[0]}")/../lib/test_cluster.sh"
. "$(dirname "${BASH_SOURCE[0]}")/../lib/certificates.sh"
. "$(dirname "${BASH_SOURCE[0]}")/../clients/lib.sh"

milepost() { "$CLUSTER_BIN/milepost" "$@"; }
has() { grep -Eq -- "$1" <<<"$2" || { printf 'missing: %s\n%s\n' "$1" "$2" && return 1; }; }
json() { python3 -c "import json,sys; d=json.load(sys.stdin); print($1)"; }

# Checks a file with these lines, which must fail with one line that matches PATTERN.
rejects() { # PATTERN LINE…
    local output
    printf '%s\n' "${@:2}" >faulty.toml
    output=$(milepost config check --config faulty.toml 2>&1)
    same $? 1 && has "^milepost: .*$1" "$output" && same "$(wc -l <<<"$output")" 1 && ! grep hunter2 <<<"$output"
}

accepts_certificates_and_writes_nothing() {
    milepost config check --broker-id 1 --listeners SSL://127.0.0.1:9093 --ssl-keystore-location "$CERTIFICATES/kafka-1.pem" \
        --internal-tls require --internal-tls-ca "$INTERNAL/ca.pem" --internal-tls-certificate "$INTERNAL/broker-1.pem" \
        --internal-tls-key "$INTERNAL/broker-1-key.pem" --data-dir new/data && [ ! -e new ]
}

reports_as_json() {
    same "$(MILEPOST_TYPO=1 milepost config check --json --puts-burst 0 | json 'd["valid"], d["error"]')" \
        "False puts_burst: must be at least 1" &&
        same "$(MILEPOST_TYPO=1 milepost config check --json | json 'd["valid"], d["warnings"]')" \
            "True ['MILEPOST_TYPO: there is no such setting']"
}

probes_the_store() {
    milepost config check --probe-store --store "$CLUSTER_STORE" &&
        has '^milepost: store: ' "$(AWS_SECRET_ACCESS_KEY=wrong milepost config check --probe-store --store "$CLUSTER_STORE" 2>&1)"
}

shows_sources_and_no_secret() {
    local output
    printf '%s\n' 'zone = "a"' 'store = "s3://key:hunter2@bucket?token=hunter2&region=r"' >show.toml
    output=$(MILEPOST_ZONE=b MILEPOST_CONFIG=show.toml milepost config show --broker-id 7) || return
    has '^broker_id +flag +7$' "$output" && has '^zone +variable +b$' "$output" && has '^gc_interval +default +1h$' "$output" &&
        has '^store +file +s3://\*\*\*@bucket\?token=\*\*\*&region=r$' "$output"
}

compares_brokers() {
    local output
    output=$(milepost config show --bootstrap "$CLUSTER_BOOTSTRAP") || return
    has '^! +gc_interval +2 +flag +2h$' "$output" && has '^! +gc_interval +1,3 +default +1h$' "$output" &&
        has '^ +zone +3 +flag +az3$' "$output" && has '^brokers 1,2,3 differ in: gc_interval, restore_window$' "$output"
}

lists_a_broker_that_is_down() {
    same "$(milepost config show --json --bootstrap "${CLUSTER_KAFKA[1]}" |
        json 'd["missing_brokers"], [s["name"] for s in d["settings"] if s["differs"]]')" '[2] []'
}

completes_in_bash() {
    # shellcheck disable=SC1090 # generated
    . <(milepost completions bash) && COMP_WORDS=(milepost config ch) COMP_CWORD=2 && _milepost milepost ch config &&
        same "${COMPREPLY[*]}" check
}

CLUSTER_ARGS[2]="--gc-interval 120min" # also the default of restore_window
CLUSTER_ARGS[3]="--compaction-delay-max 600s" # the default
cluster_start "$TEST_DIR" 3 || fail "starting the cluster"
{ create_authorities && create_broker_certificates; } >/dev/null || fail "creating certificates"
cd "$TEST_DIR" && touch file || fail "no test directory"

tls='listeners = "SSL://127.0.0.1:9093"'
claim an_unknown_key rejects 'line 2: secret_key: there is no such setting' 'zone = "a"' 'secret_key = "hunter2"'
claim a_value_of_another_type rejects 'line 1: gc_interval: ' 'gc_interval = "often"'
claim a_contradiction rejects 'cache_disk_bytes: must be set' 'cache_disk_dir = "cache"'
claim credentials_in_a_url rejects 'store: credentials belong in the environment' 'store = "s3://key:hunter2@bucket"'
claim a_missing_certificate rejects 'ssl_keystore_location: .*none.pem' "$tls" 'ssl_keystore_location = "none.pem"'
claim a_certificate_without_key rejects 'ssl_keystore_location: ' "$tls" "ssl_keystore_location = \"$CA\""
claim the_certificate_of_another_broker rejects 'internal_tls: .*broker/2' 'broker_id = 2' 'internal_tls = "require"' \
    "internal_tls_ca = \"$INTERNAL/ca.pem\"" "internal_tls_certificate = \"$INTERNAL/broker-1.pem\"" \
    "internal_tls_key = \"$INTERNAL/broker-1-key.pem\""
claim invalid_users rejects 'initial_credentials_file: ' 'initial_credentials_file = "file"' \
    'listeners = "SASL_PLAINTEXT://127.0.0.1:9093"' 'sasl_enabled_mechanisms = "SCRAM-SHA-512"'
claim an_invalid_log_filter rejects 'log_filter: ' 'log_filter = "milepost=loud"'
claim a_file_as_directory rejects 'data_dir: .* is not a directory' 'data_dir = "file/data"'
for case in accepts_certificates_and_writes_nothing reports_as_json probes_the_store shows_sources_and_no_secret \
    completes_in_bash compares_brokers; do
    claim "$case" "$case"
done
cluster_kill_broker 2
claim lists_a_broker_that_is_down until_true lists_a_broker_that_is_down
tally config_commands || fail "a command"
