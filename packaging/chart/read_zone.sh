# shellcheck shell=sh
# Writes the settings of a broker with the zone of its node.
set -eu
cd /etc/milepost
host=$KUBERNETES_SERVICE_HOST
case $host in *:*) host="[$host]" ;; esac
node=$(printf 'Authorization: Bearer %s' "$(cat api/token)" |
    curl --fail --silent --show-error --globoff --max-time 10 --retry 5 --noproxy '*' --cacert api/ca.crt --header @- \
        "https://$host:$KUBERNETES_SERVICE_PORT/api/v1/nodes/$NODE_NAME?pretty=true")
zone=$(printf %s "$node" | sed -n '/^ *"labels": {/,/}/s|^ *"topology\.kubernetes\.io/zone": "\(.*\)".*|\1|p')
if [ -z "$zone" ]; then
    echo "the node $NODE_NAME has no label topology.kubernetes.io/zone" >&2
    exit 1
fi
echo "zone = \"$zone\"" | cat - config/milepost.toml >zone/milepost.toml
