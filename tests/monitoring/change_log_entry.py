"""Changes bytes in the Raft log of a stopped broker and corrects the checksums of their record, like a fault in memory.

usage: change_log_entry.py DATA_DIR OLD NEW

OLD and NEW have the same length. raft/src/log/record.rs describes the format.
"""

import struct
import sys
import zlib
from pathlib import Path

CLUSTER_ID_LENGTH_AT = 22
RECORD_HEADER_BYTES = 17

old, new = sys.argv[2].encode(), sys.argv[3].encode()
changed = 0
for path in Path(sys.argv[1], "raft", "log").iterdir():
    segment = bytearray(path.read_bytes())
    at = CLUSTER_ID_LENGTH_AT + 1 + segment[CLUSTER_ID_LENGTH_AT] + 4
    while at + RECORD_HEADER_BYTES <= len(segment) and (kind := segment[at + 16 : at + 17]) != b"\0":
        start = at + RECORD_HEADER_BYTES
        end = start + struct.unpack_from("<I", segment, at)[0]
        if old in segment[start:end]:
            segment[start:end] = segment[start:end].replace(old, new)
            struct.pack_into("<I", segment, at + 8, zlib.crc32(segment[start:end]))
            struct.pack_into("<I", segment, at + 12, zlib.crc32(segment[at : at + 12] + kind))
            changed += 1
        at = end + 1
    path.write_bytes(segment)
if not changed:
    sys.exit(f"no entry contains {old}")
