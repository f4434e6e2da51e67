"""Lists the live brokers of a cluster, and the leaders of topics, as returned by one broker.

usage: cluster_brokers.py HOST:PORT [CLIENT_ID [TOPIC]]

Prints "broker ID HOST:PORT RACK" for each broker. This uses DescribeCluster, because Metadata includes a broker for
some seconds after it was killed. With a topic, prints "partition P LEADER_ID" for each of its partitions (Metadata).
Exits with 1 and the reason if the broker does not respond within two seconds.
"""

import struct
import sys

from kafka_wire import Reader, exchange, frame, string

METADATA, DESCRIBE_CLUSTER, TIMEOUT_SECONDS = 3, 60, 2


def send_request(address, client_id, api, version, body):
    return Reader(exchange(address, frame(api, version, body, client_id), TIMEOUT_SECONDS))


def brokers(address, client_id):
    # Tagged fields of the header, include_cluster_authorized_operations, tagged fields.
    response = send_request(address, client_id, DESCRIBE_CLUSTER, 0, b"\0\0\0")
    response.take("B"), response.take("i"), response.take("h"), response.compact_string()
    response.compact_string(), response.take("i")  # the cluster id and the controller
    for _ in range(response.take("B") - 1):
        broker_id, host, port = response.take("i"), response.compact_string(), response.take("i")
        print("broker", broker_id, f"{host}:{port}", response.compact_string() or "-")
        response.take("B")


def partitions(address, client_id, topic):
    response = send_request(address, client_id, METADATA, 1, struct.pack(">i", 1) + string(topic))

    def partition():
        response.take("h")
        index, leader = response.take("i"), response.take("i")
        for _ in range(2):
            response.array(lambda: response.take("i"))
        print("partition", index, leader)

    response.array(lambda: (response.take("i"), response.string(), response.take("i"), response.string()))
    response.take("i")  # the controller
    response.array(lambda: (response.take("h"), response.string(), response.take("b"), response.array(partition)))


def main(address, client_id="cluster-brokers", *topics):
    brokers(address, client_id)
    for topic in topics:
        partitions(address, client_id, topic)


try:
    main(*sys.argv[1:])
except (OSError, struct.error, ValueError) as error:
    sys.exit(f"{sys.argv[1]}: {error}")
