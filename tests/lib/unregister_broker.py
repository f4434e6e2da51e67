"""Sends UnregisterBroker, for tests without a JVM.

usage: unregister_broker.py HOST:PORT BROKER_ID
"""

import struct
import sys

from kafka_wire import Reader, exchange, frame

# Tagged fields of the header, broker id, tagged fields.
request = frame(64, 0, struct.pack(">bib", 0, int(sys.argv[2]), 0), client_id="")
# Tagged fields of the header, throttle time, error code.
*_, error = Reader(exchange(sys.argv[1], request, 60)).take("bih")
sys.exit(f"error code {error}" if error else 0)
