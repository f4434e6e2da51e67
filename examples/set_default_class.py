"""Sets the default storage class of a cluster, as `kafka-configs --entity-type brokers --entity-default` does.

usage: set_default_class.py CLASS HOST:PORT...

The request goes to each broker, so that all of them have the change at the end.
"""

import socket
import struct
import sys

INCREMENTAL_ALTER_CONFIGS, BROKER_RESOURCE, SET = 44, 4, 0


def string(text: str) -> bytes:
    return struct.pack(">h", len(text.encode())) + text.encode()


def set_class(storage_class: str, address: str) -> None:
    header = struct.pack(">hhi", INCREMENTAL_ALTER_CONFIGS, 0, 1) + string("set-default-class")
    resource = struct.pack(">ib", 1, BROKER_RESOURCE) + string("")
    config = struct.pack(">i", 1) + string("milepost.storage.class") + bytes([SET]) + string(storage_class)
    request = header + resource + config + b"\0"  # validate_only
    host, port = address.rsplit(":", 1)
    with socket.create_connection((host, int(port)), 60) as broker:
        broker.sendall(struct.pack(">i", len(request)) + request)
        response = broker.makefile("rb")
        # After size, correlation id, throttle time and the number of results.
        error, message_length = struct.unpack(">16xhh", response.read(20))
        if error:
            sys.exit(f"{address}: error code {error}: {response.read(max(message_length, 0)).decode()}")


if __name__ == "__main__":
    for broker_address in sys.argv[2:]:
        set_class(sys.argv[1], broker_address)
