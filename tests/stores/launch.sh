# shellcheck shell=bash disable=SC2034,SC2153
# The servers of `use_server` in lib.sh. To be sourced by bash.
#
#   s3, gcs                                     ours, with the protocol of S3 or of Google Cloud Storage
#   azurite, azurite_oauth                      from npm; the second with HTTPS and bearer tokens
#   minio-2024, minio-2025, seaweedfs, rclone   from conda-forge
#
# Each listens on PORT, has the bucket `milepost`, exports dummy credentials, and sets CLUSTER_STORE.

# Sets SERVER_BIN.
install_server() { # NAME
    case $1 in
    minio-2024) install_conda_server minio-server 2024.12.18.13.15.44 ;;
    minio-2025) install_conda_server minio-server 2025.01.20.14.49.07 ;;
    seaweedfs) install_conda_server seaweedfs 4.18 ;;
    rclone) install_conda_server rclone 1.73.3 ;;
    azurite | azurite_oauth) install_azurite 3.38.0 ;;
    s3 | gcs) SERVER_BIN=$CLUSTER_BIN/examples ;;
    *) fail "no such server: $1" ;;
    esac
}

install_conda_server() { SERVER_BIN=$TOOLS_DIR/$1-$2/bin && install_conda "$@"; } # PACKAGE VERSION

install_azurite() { # VERSION
    SERVER_BIN=$TOOLS_DIR/azurite-$1/node_modules/.bin
    install_once "azurite-$1" npm install --silent --no-audit --no-fund --no-package-lock --ignore-scripts "azurite@$1" --prefix
}

use_s3_keys() {
    KEY=milepost CLUSTER_STORE="s3://milepost/cluster?endpoint=$ENDPOINT&region=us-east-1"
    export AWS_ACCESS_KEY_ID=$KEY AWS_SECRET_ACCESS_KEY=$SECRET
}

s3_put() { # PATH BODY CURL_OPTION…
    curl -sS --fail-with-body --max-time 60 -X PUT --aws-sigv4 aws:amz:us-east-1:s3 -u "$KEY:$SECRET" \
        -H "x-amz-content-sha256: $(printf %s "$2" | sha256sum | cut -c -64)" -H 'content-type: application/xml' \
        -d "$2" "${@:3}" "$ENDPOINT/$1"
}

launch_s3() {
    use_s3_keys
    serve server "$PORT" "$SERVER_BIN/s3_server" --listen "127.0.0.1:$PORT" --bucket milepost --access-key "$KEY" \
        --secret-key "$SECRET" ${DOMAIN:+--domain "$DOMAIN"} "${STORE_LATENCY[@]}"
}

launch_gcs() {
    KEY=$SECRET CLUSTER_STORE="gs://milepost/cluster?endpoint=$ENDPOINT"
    export GOOGLE_BEARER_TOKEN=$KEY
    serve server "$PORT" "$SERVER_BIN/s3_server" --gcs --listen "127.0.0.1:$PORT" --bucket milepost --access-key "$KEY" \
        "${STORE_LATENCY[@]}"
}

launch_minio() {
    use_s3_keys
    MINIO_ROOT_USER=$KEY MINIO_ROOT_PASSWORD=$SECRET MINIO_SITE_REGION=us-east-1 MINIO_UPDATE=off MINIO_BROWSER=off \
        MINIO_CALLHOME_ENABLE=off serve server "$PORT" "$SERVER_BIN/minio" server "$TEST_DIR/objects" --address "127.0.0.1:$PORT"
    eventually s3_put milepost ''
}

launch_seaweedfs() {
    local name ports=("-s3.port=$PORT")
    use_s3_keys
    for name in {master,volume,filer}.port{,.grpc} s3.port.grpc; do ports+=("-$name=$(free_port ${#ports[@]})"); done
    serve server "$PORT" "$SERVER_BIN/weed" -logtostderr server -dir="$TEST_DIR/objects" -ip=127.0.0.1 -ip.bind=127.0.0.1 \
        -master.telemetry=false -master.volumeSizeLimitMB=256 -volume.max=32 -volume.preStopSeconds=0 \
        -s3 -s3.port.iceberg=0 "${ports[@]}"
    eventually s3_put milepost ''
    # The first write creates seven volumes. Until they exist, other writes time out.
    eventually s3_put milepost/ready ready
    eventually grep 'Registered Volume 7' "$TEST_DIR/logs/server.log"
}

launch_rclone() {
    use_s3_keys
    mkdir "$TEST_DIR/objects/milepost"
    serve server "$PORT" "$SERVER_BIN/rclone" serve s3 "$TEST_DIR/objects" --addr "127.0.0.1:$PORT" --auth-key "$KEY,$SECRET"
}

# shellcheck disable=SC2120 # probe.sh passes a container
sas_token() { python3 "$STORES/sas.py" account "$KEY" "$@"; } # [CONTAINER]

launch_azurite() { # OPTION…
    KEY=$SECRET CLUSTER_STORE="az://milepost/cluster?account=account&endpoint=$ENDPOINT/account"
    export AZURE_STORAGE_ACCOUNT_KEY=$KEY
    AZURITE_ACCOUNTS=account:$KEY serve server "$PORT" "$SERVER_BIN/azurite-blob" --blobHost 127.0.0.1 --blobPort "$PORT" \
        --inMemoryPersistence --disableTelemetry "$@"
    curl -sS --fail-with-body -X PUT -H 'content-length: 0' "$ENDPOINT/account/milepost?restype=container&$(sas_token)" ||
        fail "creating the container"
}

launch_azurite_oauth() {
    create_server_certificate
    export SSL_CERT_FILE=$CA CURL_CA_BUNDLE=$CA
    ENDPOINT=https://127.0.0.1:$PORT
    launch_azurite --oauth basic --cert "$SERVER_PEM" --key "$SERVER_PEM"
}
