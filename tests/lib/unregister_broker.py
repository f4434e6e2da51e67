"""Sends UnregisterBroker, for tests without a JVM.

usage: unregister_broker.py HOST:PORT BROKER_ID
"""

import socket
import struct
import sys

host, port = sys.argv[1].rsplit(":", 1)
# API key, version, correlation id, client id, tagged fields; broker id, tagged fields.
request = struct.pack(">hhihbib", 64, 0, 1, 0, 0, int(sys.argv[2]), 0)
with socket.create_connection((host, int(port)), 60) as connection:
    connection.sendall(struct.pack(">i", len(request)) + request)
    # Size, correlation id, tagged fields, throttle time, error code.
    *_, error = struct.unpack(">iibih", connection.makefile("rb").read(15))
sys.exit(f"error code {error}" if error else 0)
