"""Writes a record with librdkafka and reads it again, for tests/scenarios/secured_clients.sh, which describes the
environment.

usage: secured.py BOOTSTRAP TOPIC VALUE
"""

import os
import sys
import time

from confluent_kafka import Consumer, KafkaError, Producer, TopicPartition

VARIABLES = {
    "security.protocol": "SECURITY_PROTOCOL",
    "sasl.mechanism": "SASL_MECHANISM",
    "sasl.username": "SASL_USERNAME",
    "sasl.password": "SASL_PASSWORD",
    "ssl.ca.location": "SSL_CERT_FILE",
    "ssl.certificate.location": "SSL_KEYSTORE",
    "ssl.key.location": "SSL_KEYSTORE",
}
REFUSALS = {
    KafkaError._AUTHENTICATION: "not authenticated",
    KafkaError.TOPIC_AUTHORIZATION_FAILED: "not authorized",
}


def security_settings():
    settings = {name: os.environ[variable] for name, variable in VARIABLES.items() if os.environ.get(variable)}
    if token := os.environ.get("SASL_OAUTH_TOKEN"):
        # With the real expiry time, the client would not send an expired token.
        settings["oauth_cb"] = lambda _: (token, time.time() + 3600)
    return settings


def main(bootstrap, topic, value):
    errors, offsets = [], []
    settings = security_settings() | {"bootstrap.servers": bootstrap, "error_cb": errors.append}

    def delivered(error, message):
        if error:
            errors.append(error)
        else:
            offsets.append(message.offset())

    producer = Producer(settings | {"message.timeout.ms": 20000})
    producer.produce(topic, value, partition=0, callback=delivered)
    # While the message waits, the client repeats a failed authentication.
    while len(producer) > 0:
        producer.poll(0.1)
        for error in errors:
            if error.code() in REFUSALS:
                return REFUSALS[error.code()]
    if not offsets:
        return f"failed: {errors}"
    consumer = Consumer(settings | {"group.id": topic, "enable.auto.commit": False})
    consumer.assign([TopicPartition(topic, 0, offsets[0])])
    read = consumer.consume(1, 20)
    consumer.close()
    return "ok" if [message.value() for message in read] == [value.encode()] else f"failed: {errors}"


if __name__ == "__main__":
    print(main(*sys.argv[1:]))
