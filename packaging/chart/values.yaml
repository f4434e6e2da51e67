# Bucket of the cluster, for example s3://my-bucket/kafka?region=eu-west-1. Required.
store: ""

# Availability zones, as in the label topology.kubernetes.io/zone of the Kubernetes nodes. Required. With three zones,
# the cluster continues without one of them. The brokers of the first zone have the ids 100, 101 and so on, those of the
# second one begin with 200. So add new zones at the end, and replace the name of a removed one by "".
zones: []
brokersPerZone: 1

image:
  repository: milepost
  # By default, the version of the chart.
  tag: ""

# Credentials for the bucket: a Secret with AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or annotations of the service
# account, such as eks.amazonaws.com/role-arn.
credentialsSecret: ""
serviceAccount:
  annotations: {}

# Ports for clients by protocol: PLAINTEXT, SSL, SASL_PLAINTEXT or SASL_SSL. All but the first need settings in `config`
# and volumes with certificates. Every client of a PLAINTEXT port can read and change everything.
listeners:
  PLAINTEXT: 9092

# More settings of all brokers, in the format of milepost.toml (see `milepost serve --help`).
config: ""

# Disks for Raft logs. They have no records, but a cluster that loses most of them is lost.
disk:
  size: 10Gi
  # By default, the default class of the Kubernetes cluster.
  storageClass: null

# The broker divides the memory limit among its caches and buffers.
resources:
  requests:
    cpu: 1
    memory: 2Gi
  limits:
    memory: 2Gi

# Only brokers can connect to the internal port, which has no access control by default.
networkPolicy: true

# For the Prometheus operator.
podMonitor: false

# Further environment variables and volumes of the container, for example with certificates. A variable can contain
# $(MILEPOST_BROKER_ID) and $(POD_NAME).
env: []
volumeMounts: []
volumes: []

# Further fields of the pods, such as tolerations, nodeSelector or imagePullSecrets.
pod: {}
