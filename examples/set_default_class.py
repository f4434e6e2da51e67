"""Sets the default storage class of a cluster, as `kafka-configs --entity-type brokers --entity-default` does.

usage: set_default_class.py CLASS HOST:PORT...

The request goes to each broker, so that all of them have the change at the end.
"""

import struct
import sys

from kafka_wire import Reader, exchange, frame, string

INCREMENTAL_ALTER_CONFIGS, BROKER_RESOURCE, SET = 44, 4, 0


def set_class(storage_class: str, address: str) -> None:
    resource = struct.pack(">ib", 1, BROKER_RESOURCE) + string("")
    config = struct.pack(">i", 1) + string("milepost.storage.class") + bytes([SET]) + string(storage_class)
    body = resource + config + b"\0"  # validate_only
    response = Reader(exchange(address, frame(INCREMENTAL_ALTER_CONFIGS, 0, body, "set-default-class"), 60))
    # After the throttle time and the number of results.
    if error := response.take("8xh"):
        sys.exit(f"{address}: error code {error}: {response.string()}")


if __name__ == "__main__":
    for broker_address in sys.argv[2:]:
        set_class(sys.argv[1], broker_address)
