# Values for a cluster with TLS, passwords and ACLs. docs/install.md shows how to create the Secrets.
listeners: {PLAINTEXT: null, SASL_SSL: 9093}
zoneProtocol: SASL_SSL
tls: {secret: milepost-tls}
internalTls: {secret: milepost-internal-tls}
users:
  secret: milepost-users
  mechanisms: [SCRAM-SHA-512]
  superUsers: ["User:admin"]
  authorizer: acl
# The console has no login, and would show all topics and groups to every pod.
env: [{name: MILEPOST_CONSOLE, value: "false"}]
