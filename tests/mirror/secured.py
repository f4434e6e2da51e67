"""The cases of secured.sh. Each way to log in has a source, a user and a topic with the same name."""

import base64
import json
import os
import time
from pathlib import Path

from clusters import (
    SOURCES,
    TEST_DIR,
    check,
    compare,
    describe,
    eventually,
    kafka,
    milepost,
    mirror,
    numbered,
    results,
    run,
    same,
    send,
    verify,
    wait_for,
)
from confluent_kafka.admin import (
    AclBinding,
    AclBindingFilter,
    ScramCredentialInfo,
    ScramMechanism,
    UserScramCredentialUpsertion,
)

CERTIFICATES = Path(os.environ["CERTIFICATES"])
MECHANISMS = {"plain": "PLAIN", "scram256": "SCRAM-SHA-256", "scram512": "SCRAM-SHA-512", "token": "OAUTHBEARER"}
SCRAM = {"scram256": ScramMechanism.SCRAM_SHA_256, "scram512": ScramMechanism.SCRAM_SHA_512}
NAMES = [*MECHANISMS, "certificate"]
SESSION_SECONDS = 20

kafka.wait_ready()
producer = kafka.producer()


def write_source(name, user=None, password=None, changes=None):
    user = user or name
    properties = {"ssl.truststore.type": "PEM", "ssl.truststore.location": CERTIFICATES / "ca.pem"}
    if user == "certificate":
        properties |= {"bootstrap.servers": os.environ["KAFKA_SSL"], "security.protocol": "SSL", "ssl.keystore.type": "PEM",
                       "ssl.keystore.location": CERTIFICATES / "mirror.pem"}
    else:
        properties |= {"bootstrap.servers": os.environ["KAFKA_SASL_SSL"], "security.protocol": "SASL_SSL",
                       "sasl.mechanism": MECHANISMS[user]}
    if user == "token":
        properties["sasl.oauthbearer.token.endpoint.url"] = (TEST_DIR / "token").as_uri()
    elif user != "certificate":
        module = "org.apache.kafka.common.security." + ("scram.ScramLoginModule" if user in SCRAM else "plain.PlainLoginModule")
        properties["sasl.jaas.config"] = f'{module} required username="{user}" password="{password or "password-of-" + user}";'
    new = SOURCES / "new"
    new.write_text("".join(f"{key}={value}\n" for key, value in (properties | (changes or {})).items()))
    new.rename(SOURCES / f"{name}.properties")


def write_token():
    """Kafka's default validator accepts tokens without a signature."""
    now = int(time.time())
    parts = [{"alg": "none"}, {"sub": "token", "iat": now - 60, "exp": now + 7200}]
    encoded = [base64.urlsafe_b64encode(json.dumps(part).encode()).decode().rstrip("=") for part in parts]
    (TEST_DIR / "token").write_text(".".join([*encoded, ""]))


def set_password(user, password):
    upsertion = UserScramCredentialUpsertion(user, ScramCredentialInfo(SCRAM[user], 4096), password.encode())
    results(kafka.admin.alter_user_scram_credentials([upsertion]))


def acl(user, operation, name, resource="TOPIC", permission="ALLOW", pattern="LITERAL", host="*"):
    return resource, name, pattern, f"User:{user}", host, operation, permission


def create_acls(cluster, acls):
    results(cluster.admin.create_acls([AclBinding(*fields) for fields in acls]))


def delete_acls(cluster, acls):
    results(cluster.admin.delete_acls([AclBindingFilter(*fields) for fields in acls]))


def list_acls(cluster):
    found = cluster.admin.describe_acls(AclBindingFilter("ANY", None, "ANY", None, None, "ANY", "ANY")).result()
    return sorted((of.restype.name, of.name, of.resource_pattern_type.name, of.principal, of.host, of.operation.name,
                   of.permission_type.name) for of in found)


def write(*topics):
    for topic in topics:
        send(producer, topic, numbered(range(90), 3))


def problems(name):
    report = describe(name)
    return report["problems"] + [problem for topic in report["topics"].values() for problem in topic["problems"]]


def wait_for_problem(name, *words):
    def attempt():
        found = problems(name)
        check(any(all(word in problem for word in words) for problem in found), f"no problem has {words}: {found}")

    eventually(attempt, 1)


def kafka_has_users_and_acls():
    write_token()
    for user in SCRAM:
        set_password(user, f"password-of-{user}")
    for name in NAMES:
        user = "CN=mirror" if name == "certificate" else name
        create_acls(kafka, [acl(user, operation, name) for operation in ("READ", "DESCRIBE_CONFIGS")])
        kafka.create(name, 3)
        write_source(name)
    write(*NAMES)


def each_login_copies_its_topic():
    for name in NAMES:
        # The user may describe no other topic.
        mirror("create", name, "--topics", ".*")
    for name in NAMES:
        wait_for(name, lambda topic: topic["state"] == "mirroring", name)
        same(list(describe(name)["topics"]), [name], f"the topics of {name}")
    return f"{compare(*NAMES)} batches"


def verify_uses_each_login():
    for name in NAMES:
        verify(name, name)


def copies_outlast_their_sessions_without_a_problem():
    deadline = time.monotonic() + 2 * SESSION_SECONDS
    while time.monotonic() < deadline:
        write(*NAMES)
        for name in NAMES:
            same(problems(name), [], f"the problems of {name}")
        time.sleep(2)
    compare(*NAMES)


def wrong_sources_are_refused_with_the_reason():
    sources = [
        (("scram256", "password-of-nobody"), "authentication"),
        (("plain", "password-of-nobody"), "authentication"),
        (("plain", None, {"ssl.truststore.location": CERTIFICATES / "stranger.pem"}), "certificate"),
        (("plain", None, {"security.protocol": "SASL_PLAINTEXT"}), "tls"),
    ]
    for arguments, reason in sources:
        write_source("wrong", *arguments)
        error = mirror("create", "wrong", "--topics", ".*", succeeds=False)
        check(reason in error.lower() and "password-of" not in error, f"the error for {arguments}: {error}")
    mirror("describe", "wrong", succeeds=False)


def a_changed_password_needs_no_restart():
    set_password("scram512", "password-of-tomorrow")
    wait_for_problem("scram512", "uthentication")
    write("scram512", "scram256")
    compare("scram256")
    write_source("scram512", password="password-of-tomorrow")
    compare("scram512")
    eventually(lambda: same(problems("scram512"), [], "the problems"))


def a_missing_permission_stops_only_its_topic():
    create_acls(kafka, [acl("plain", "DESCRIBE_CONFIGS", "no-read"), acl("plain", "DESCRIBE", "no-read"),
                        acl("plain", "READ", "no-configs")])
    for topic in ("no-read", "no-configs"):
        kafka.create(topic, 3)
    write("no-read", "no-configs")
    wait_for("no-read", lambda topic: any("permission Read" in problem for problem in topic["problems"]), "plain")
    wait_for_problem("plain", "no-configs", "permission DescribeConfigs")
    write("plain")
    compare("plain")
    same(describe("plain")["topics"]["plain"]["problems"], [], "the problems of the permitted topic")
    same(milepost.offsets("no-read"), [0] * 3, "the ends of no-read")
    create_acls(kafka, [acl("plain", "READ", "no-read"), acl("plain", "DESCRIBE_CONFIGS", "no-configs")])
    compare("no-read", "no-configs")
    eventually(lambda: same(problems("plain"), [], "the problems"))


def acls_are_copied_except_the_block_of_the_source():
    local, removed = acl("local", "READ", "plain"), acl("shop", "WRITE", "shop-", "TRANSACTIONAL_ID", pattern="PREFIXED")
    on_cluster, block = acl("plain", "DESCRIBE", "kafka-cluster", "BROKER"), acl("*", "WRITE", "no-read", permission="DENY")
    create_acls(milepost, [local])
    create_acls(kafka, [removed, block, acl("shop", "READ", "*", "GROUP"), acl("shop", "WRITE", "plain"),
                        acl("intern", "WRITE", "plain", permission="DENY", host="127.0.0.2")])
    mirror("alter", "plain", "--acls", "true", "--groups", ".*")
    wait_for_problem("plain", "Describe on the cluster")
    create_acls(kafka, [on_cluster])

    def compare_acls():
        of_other_mirrors = {found for found in list_acls(kafka) if found[1] in NAMES and found[1] != "plain"}
        expected = sorted({*list_acls(kafka), local} - {on_cluster, block} - of_other_mirrors)
        same(list_acls(milepost), expected, "the ACLs")
        return expected

    check(removed in eventually(compare_acls), "Kafka lacks an ACL")
    eventually(lambda: check(any("Deny Write" in note and "no-read" in note for note in describe("plain")["notes"]),
                             "no note names the ACL that is left out"))
    delete_acls(kafka, [removed])
    eventually(lambda: check(removed not in compare_acls(), "Kafka has not deleted the ACL"))
    return f"{len(list_acls(milepost))} ACLs"


def no_password_is_stored_or_printed():
    check("password-of" not in mirror("describe", "--json"), "the report has a password")
    for path in (TEST_DIR / "milepost").rglob("*"):
        check(not path.is_file() or b"password-of" not in path.read_bytes(), f"{path} has a password")


run(
    kafka_has_users_and_acls,
    each_login_copies_its_topic,
    verify_uses_each_login,
    copies_outlast_their_sessions_without_a_problem,
    wrong_sources_are_refused_with_the_reason,
    a_changed_password_needs_no_restart,
    a_missing_permission_stops_only_its_topic,
    acls_are_copied_except_the_block_of_the_source,
    no_password_is_stored_or_printed,
)
