# Bucket of the cluster. Required. For example s3://my-bucket/kafka?region=eu-west-1, gs://my-bucket/kafka or
# az://my-container/kafka?account=myaccount.
store: ""

# Workload identity for the bucket: the annotation eks.amazonaws.com/role-arn, iam.gke.io/gcp-service-account or
# azure.workload.identity/client-id. Azure also needs the pod label `azure.workload.identity/use: "true"`.
serviceAccountAnnotations: {}
podLabels: {}
podAnnotations: {}

# Or a Secret whose entries become environment variables: AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY,
# GOOGLE_SERVICE_ACCOUNT_KEY (the content of the key file), or AZURE_STORAGE_ACCOUNT_KEY.
credentialsSecret: ""

serviceAccount:
  create: true
  # By default, the name of the StatefulSet.
  name: ""
  # The same as serviceAccountAnnotations.
  annotations: {}

# Name of the StatefulSet and the Services, instead of that of the release. Do not change it later: volumes have it too.
fullnameOverride: ""

image:
  repository: milepost
  # By default, the version of the chart.
  tag: ""

# Number of brokers, best a multiple of the number of zones. Drain the last ones before you lower it.
brokers: 3

# Zones of the brokers, as in the label topology.kubernetes.io/zone of the nodes. By default all zones, at least three.
# Each zone in this list also gets a Service for its clients, with the protocol `zoneProtocol`. Add new zones at the end.
zones: []
zoneProtocol: PLAINTEXT

# From Kubernetes 1.35 on, pods have the zone as a label. Before, an init container reads it from the node, with a
# ClusterRole and this image, which needs sh, sed and curl.
zoneImage: curlimages/curl:8.11.1
# Set this to need neither, if Kubernetes 1.34 has the feature gate PodTopologyLabelsAdmission.
podTopologyLabels: false

# Ports for clients by protocol: PLAINTEXT, SSL, SASL_PLAINTEXT or SASL_SSL. All but the first need `tls` or `users`.
# Every client of a PLAINTEXT port can read and change everything; `PLAINTEXT: null` closes it.
listeners:
  PLAINTEXT: 9092

# A listener for clients outside of Kubernetes, with a Service for each broker.
external:
  # Enables it: the DNS name of each broker, as kafka-{id}.example.org.
  host: ""
  port: 9094
  protocol: SASL_SSL
  # Or ClusterIP, behind a gateway of yours that passes TLS through.
  type: LoadBalancer
  # Of the Services, also with {id}. For example `external-dns.alpha.kubernetes.io/hostname: kafka-{id}.example.org`.
  annotations: {}
  # Networks that the load balancers accept. By default all.
  sourceRanges: []

# PreferDualStack gives the Services for clients both IPv4 and IPv6. By default they have the cluster's first family.
ipFamilyPolicy: ""

# TLS for clients.
tls:
  secret: ""
  # Its entry with both the key and the certificate chain. cert-manager writes it with the output format CombinedPEM.
  keystore: tls-combined.pem
  # `required` or `requested`: SSL listeners check the certificates of clients with the entry ca.crt.
  clientAuth: ""

# TLS between brokers.
internalTls:
  # With the files of `milepost certificate`: ca.pem, broker-0.pem, broker-0-key.pem and so on, but not ca-key.pem.
  secret: ""
  # A running cluster needs an upgrade with `accept` first.
  mode: require

users:
  # A Secret whose entry `users` is the initial_credentials_file. Only a new cluster reads it.
  secret: ""
  # For SASL listeners, as [SCRAM-SHA-512].
  mechanisms: []
  # As ["User:admin"].
  superUsers: []
  # `acl` enforces ACLs, `report` only logs. With several brokers, `acl` needs internalTls with the mode `require`.
  authorizer: ""

console:
  # Requires HTTPS, with the certificate of `tls`, and the password of a user. Probes and metrics still accept HTTP.
  login: false

# More settings of all brokers, in the format of milepost.toml.
config: ""

# Disks for Raft logs. They have no records, but a cluster that loses most of them needs a restore.
disk:
  size: 10Gi
  # By default, the default class of the Kubernetes cluster.
  storageClass: ""
  # Uses emptyDir instead of volume claims, and sets auto_restore. It cannot be changed by `helm upgrade`.
  ephemeral: false

# A Secret whose entry `keys` is the archive_key_file. Without it, the bucket has the salted hashes of passwords.
archiveKeySecret: ""

# The broker divides the memory limit among its caches and buffers.
resources:
  requests:
    cpu: 1
    memory: 2Gi
  limits:
    memory: 2Gi

# Pause between two restarts of an upgrade. Clients return to the restarted broker in this time.
# Kubernetes before 1.34 ignores it.
minReadySeconds: 30

# An upgrade is refused while a broker is not ready, because it could stop a second one. Set this for an upgrade that
# repairs the broker.
upgradeUnready: false

# Only brokers can connect to the internal port, which has no access control without internalTls.
networkPolicy: true

monitoring:
  # Objects for the Prometheus operator, with the alerts.
  prometheus: false
  # A ConfigMap with the dashboard, for the sidecar of Grafana.
  grafana: false
  # Metrics then require HTTPS and a user with Describe on the cluster. Prometheus reads this Secret, with the entries
  # username, password and ca.crt. Needs console.login.
  loginSecret: ""
  # Labels by which Prometheus selects its objects, such as `release: prometheus`.
  labels: {}

# A Deployment of milepost-tables (docs/tables.md).
tables:
  # Tag of the image that `packaging/build.sh --tables` adds. By default, the tag of the brokers with the suffix -tables.
  imageTag: ""
  # The arguments of `run`, such as [orders, --format=json, --warehouse=s3://lake/tables]. Without any, there is no Deployment.
  args: []
  # Its --memory. The limit of the container is twice as high.
  memoryMiB: 512
  # A Secret whose entries become environment variables. The pod gets none of the brokers' credentials.
  credentialsSecret: ""
  volumeMounts: []
  podLabels: {}
  # Further fields of the pod, such as serviceAccountName, volumes or imagePullSecrets.
  pod: {}

# Further environment variables and volumes of the container, for example with certificates. A variable can contain
# $(MILEPOST_BROKER_ID) and $(POD_NAME).
env: []
volumeMounts: []
volumes: []

# Further fields of the pods, such as tolerations, nodeSelector or imagePullSecrets. Maps are merged with those of the
# chart. Containers and volumes are added; other lists replace those of the chart.
pod: {}
