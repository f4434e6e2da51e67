#!/usr/bin/env bash
# `config check --probe-store` accepts each source of credentials and a policy that requires encryption. For a wrong URL,
# bucket, region or key it prints one line with the cause, and no secret. It names all problems of all buckets.
#
#   tests/stores/probe.sh [CASE…]       by default all but wrong_region, which needs MinIO
set -u
# shellcheck source=lib.sh
. "$(dirname "${BASH_SOURCE[0]}")/lib.sh"

wrong_urls() {
    accepted "$CLUSTER_STORE"
    refused 'NoSuchBucket|ContainerNotFound' "${CLUSTER_STORE/milepost/missing}"
    refused 'bucket|container' "${CLUSTER_STORE/milepost/}"
    refused 'not one of s3' "x$CLUSTER_STORE"
    refused password "$CLUSTER_STORE&password=$SECRET"
    refused 'credentials|password' "${CLUSTER_STORE/milepost/user:$SECRET@milepost}"
    refused 'credentials|password' "${CLUSTER_STORE/127.0.0.1/user:$SECRET@127.0.0.1}"
    refused 'connection refused' "${CLUSTER_STORE/:$PORT/:$(free_port)}"
}

wrong_s3() {
    use_server s3
    AWS_ACCESS_KEY_ID=other refused InvalidAccessKeyId "$CLUSTER_STORE"
    AWS_SECRET_ACCESS_KEY=other$SECRET refused SignatureDoesNotMatch "$CLUSTER_STORE"
    wrong_urls
    unset AWS_ACCESS_KEY_ID AWS_SECRET_ACCESS_KEY
    refused credentials "$CLUSTER_STORE"
}

wrong_region() {
    use_server minio-2025
    refused us-east-1 "${CLUSTER_STORE/us-east-1/eu-west-1}"
}

wrong_gs() {
    use_server gcs
    GOOGLE_BEARER_TOKEN=other$SECRET refused AuthenticationRequired "$CLUSTER_STORE"
    refused region "$CLUSTER_STORE&region=us-east1"
    wrong_urls
    unset GOOGLE_BEARER_TOKEN
    refused credentials "$CLUSTER_STORE"
    GOOGLE_APPLICATION_CREDENTIALS=$TEST_DIR/missing.json refused 'GOOGLE_APPLICATION_CREDENTIALS.*No such file' "$CLUSTER_STORE"
    GOOGLE_SERVICE_ACCOUNT_KEY="\"$SECRET\"" refused 'service.account' "$CLUSTER_STORE"
}

wrong_az() {
    use_server azurite
    AZURE_STORAGE_ACCOUNT_KEY=AAAA$SECRET refused AuthorizationFailure "$CLUSTER_STORE"
    AZURE_STORAGE_ACCOUNT_KEY=%$SECRET refused key "$CLUSTER_STORE"
    refused region "$CLUSTER_STORE&region=eastus"
    refused account "${CLUSTER_STORE/account=account&/}"
    wrong_urls
    unset AZURE_STORAGE_ACCOUNT_KEY
    refused credentials "$CLUSTER_STORE"
    # Azurite returns 500 for a batch with the token of an account.
    AZURE_STORAGE_SAS_TOKEN=$(sas_token milepost)$SECRET refused AuthorizationFailure "$CLUSTER_STORE"
    AZURE_STORAGE_SAS_TOKEN=$(sas_token milepost) accepted "$CLUSTER_STORE"
}

credential_process() {
    use_server s3
    unset AWS_ACCESS_KEY_ID AWS_SECRET_ACCESS_KEY
    printf '{"Version": 1, "AccessKeyId": "%s", "SecretAccessKey": "%s"}' "$KEY" "$SECRET" >"$TEST_DIR/keys.json"
    printf '[default]\ncredential_process = cat %s\n' "$TEST_DIR/keys.json" >"$TEST_DIR/config"
    AWS_CONFIG_FILE=$TEST_DIR/config accepted "$CLUSTER_STORE"
}

padded_variables() {
    use_server s3
    local store=${CLUSTER_STORE/&region=us-east-1/}
    AWS_ACCESS_KEY_ID=$'\xef\xbb\xbf'$KEY$'\n' AWS_REGION=$'us-east-1\n' accepted "$store"
    AWS_REGION=$'us\neast' refused AWS_REGION "$store"
    printf '[default]\r\naws_access_key_id=%s\r\naws_secret_access_key=%s\r\n' "$KEY" "$SECRET" >"$TEST_DIR/keys"
    AWS_ACCESS_KEY_ID='' AWS_PROFILE='' AWS_SHARED_CREDENTIALS_FILE=$TEST_DIR/keys accepted "$store"
}

identity_gs() {
    use_server gcs
    use_workload_identity
    accepted "$CLUSTER_STORE"
}

identity_az() {
    use_server azurite_oauth
    use_workload_identity
    accepted "$CLUSTER_STORE"
    unset AZURE_FEDERATED_TOKEN_FILE
    AZURE_CLIENT_SECRET=$SECRET accepted "$CLUSTER_STORE"
    AZURE_CLIENT_SECRET=other$SECRET refused invalid_client "$CLUSTER_STORE"
    expect_no_line /managed "$TEST_DIR/logs/identity.log"
    accepted "$CLUSTER_STORE"
    expect_line /managed "$TEST_DIR/logs/identity.log"
}

encryption() {
    local header=x-amz-server-side-encryption key=arn:aws:kms:us-east-1:000000000000:key/1
    use_server s3
    configure '{"put_request_headers": {"'$header'": "AES256"}}'
    accepted "$CLUSTER_STORE&sse=AES256"
    refused 'AccessDenied.*sse' "$CLUSTER_STORE"
    configure '{"put_request_headers": {"'$header'": "aws:kms"}}'
    accepted "$CLUSTER_STORE&sse=aws:kms"
    configure '{"put_request_headers": {"'$header'": "aws:kms", "'$header'-aws-kms-key-id": "'$key'"}}'
    accepted "$CLUSTER_STORE&kms_key=$key"
    refused AccessDenied "$CLUSTER_STORE&sse=aws:kms"
}

several_problems() {
    use_server s3
    local zones="az1=$CLUSTER_STORE,az2=${CLUSTER_STORE/milepost/second},az3=${CLUSTER_STORE/milepost/third}" problem
    configure '{"denied": ["list", "delete"], "put_response_headers": {"x-amz-version-id": "1", "x-amz-expiration": "1"}}'
    ! probe "$zones" --zone az1 || fail "the buckets are accepted"
    cat "$OUTPUT"
    for problem in az1.\*{list,delet}.\*AccessDenied az{2,3}.\*NoSuchBucket 'expiration rule' versioning; do
        expect_line "$problem"
    done
    ! "$CLUSTER_BIN/milepost" config check --probe-store --store "$zones" --zone az1 --json >"$OUTPUT" 2>/dev/null ||
        fail "the buckets are accepted with --json"
    [ "$(json "len(j['store_problems'])" <"$OUTPUT")" -eq 4 ] || fail "not four problems: $(cat "$OUTPUT")"
}

[ $# -gt 0 ] || set -- wrong_{s3,gs,az} credential_process padded_variables identity_{gs,az} encryption several_problems
run_cases eval "$@"
