#!/usr/bin/env bash
# The store stops accepting the credentials of three brokers under load, twice. No client may get an error, and no log may
# have a secret.
#
#   tests/stores/credentials.sh [CASE…]
#
#   s3-file         the credentials file is replaced, and the old key is deleted
#   s3, gcs         the token of a workload identity expires an hour before its stated time
#   azurite_oauth   the same, whenever a token of identity.py expires
#
# Settings: RATE=10 (records per second and writer), TRANSACTIONS=3 (workers).
set -u
# shellcheck source=lib.sh
. "$(dirname "${BASH_SOURCE[0]}")/lib.sh"

write_credentials_file() {
    unset AWS_ACCESS_KEY_ID AWS_SECRET_ACCESS_KEY
    export AWS_SHARED_CREDENTIALS_FILE=$TEST_DIR/credentials
    printf '[default]\naws_access_key_id = %s\naws_secret_access_key = %s\n' "$KEY" "$SECRET" |
        replace_file "$AWS_SHARED_CREDENTIALS_FILE"
}

replace_credentials() { # CASE
    local expired=
    if [ "$1" = s3-file ]; then
        KEY=new$KEY
        write_credentials_file
    else
        expired=\"$KEY\" KEY=new$KEY
        printf %s "pod-$KEY-$SECRET" | replace_file "$TEST_DIR/pod-token"
        issue "$KEY"
    fi
    [ "$1" = azurite_oauth ] || configure "{\"keys\": {\"$KEY\": \"$SECRET\"}, \"expired\": [$expired]}"
}

rejections() { # CASE
    if [ "$1" = azurite_oauth ]; then
        grep -c '" 403 ' "$TEST_DIR/logs/server.log"
    else
        curl -fsS "$ENDPOINT/_milepost/stats" | json "j['rejected']"
    fi
}

rejections_exceed() { [ "$(rejections "$1")" -gt "$2" ]; } # CASE COUNT

test_credentials() { # CASE
    local before puts='store_requests_total.*"put".*"ok"'
    use_server "${1%-file}"
    if [ "$1" = s3-file ]; then write_credentials_file; else use_workload_identity; fi
    # On a small machine, Azurite with TLS cannot keep up with more.
    [ "$1" != azurite_oauth ] || export MILEPOST_PUTS_PER_SECOND=2
    prepare_cluster 3
    start_all
    RATE=${RATE:-10} history_start --partitions 2 --topics-max 6 --life-seconds-min 120 --list-pause-ms 300 \
        --transactions "${TRANSACTIONS:-3}"
    for _ in 1 2; do
        # Brokers do not load credentials more often (`RENEW_PAUSE`).
        sleep 10
        before=$(rejections "$1")
        replace_credentials "$1"
        eventually rejections_exceed "$1" "$before"
        # More than can have been in flight.
        eventually metric_exceeds "$puts" $(($(metric "$puts") + 50))
    done
    history_finish
    ! grep "$SECRET" "$TEST_DIR"/logs/broker-*.log || fail "a secret in the log"
    echo "the store has rejected $(rejections "$1") requests"
}

[ $# -gt 0 ] || set -- s3-file s3 gcs azurite_oauth
build_rdkafka_cases || fail "building the clients"
run_cases test_credentials "$@"
