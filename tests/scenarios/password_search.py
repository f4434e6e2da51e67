"""Uses a password, and looks for it and the keys derived from it in everything that brokers write.

usage: password_search.py use DIR PLAINTEXT SASL
       password_search.py fill ADDRESS
       password_search.py search DIR

`use` creates a user, and logs in to every broker with each mechanism, with the right password and with a wrong one.
PLAINTEXT and SASL are the addresses of the brokers' listeners, separated by commas. `fill` writes so much to the log of
the root shard that new brokers need a snapshot. `search` prints a table, and fails if a place contains other values
than it should. It reads them from DIR, where `use` has saved them.
"""

import base64
import functools
import hashlib
import hmac
import json
import pathlib
import secrets
import struct
import sys
import time

from kafka_client import Client, batch, record
from kafka_wire import compact, string

HASHES = {"SCRAM-SHA-256": "sha256", "SCRAM-SHA-512": "sha512"}
ITERATIONS = 4096
TOPIC, BROKER = 2, 4
INVALID_REQUEST, SASL_AUTHENTICATION_FAILED = 42, 58
NOT_AVAILABLE_YET = (3, 5, 6)
VALUES = "values.json"

# Each change of a config writes its old and its new value. The log keeps 64 MiB of entries before a snapshot, and there
# is a snapshot every 64 MiB. After the second one, the first entries are certainly gone.
LOG_BYTES = 160 << 20
TOPICS, VALUE_BYTES = 64, 32_000


def expect(action, code, expected=0):
    if code != expected:
        sys.exit(f"{action}: error {code} instead of {expected}")


def derive(mechanism, password, salt):
    """The keys of RFC 5802."""
    algorithm = HASHES[mechanism]
    salted = hashlib.pbkdf2_hmac(algorithm, password, salt, ITERATIONS)
    client_key = hmac.digest(salted, b"Client Key", algorithm)
    stored_key = hashlib.new(algorithm, client_key).digest()
    server_key = hmac.digest(salted, b"Server Key", algorithm)
    return {"salted password": salted, "client key": client_key, "stored key": stored_key, "server key": server_key}


def create_user(client, user, mechanism, password, salt):
    code = 1 + list(HASHES).index(mechanism)
    salted = derive(mechanism, password, salt)["salted password"]
    upsertion = compact(user.encode()) + struct.pack(">bi", code, ITERATIONS) + compact(salt) + compact(salted)
    # No tagged fields in the header, no deletions and one upsertion.
    response = client.call(51, 0, b"\0\1\2" + upsertion + b"\0\0")
    expect("creating the user", struct.unpack_from(">h", response, 7 + len(user))[0])


def authenticate(client, message):
    """Sends a message of the mechanism, and returns the error code and the broker's message."""
    response = client.call(36, 0, struct.pack(">i", len(message)) + message)
    code, error_bytes = struct.unpack_from(">hh", response)
    return code, response[8 + max(error_bytes, 0) :]


def log_in(address, mechanism, user, password):
    """Returns the error code."""
    client = Client(address)
    expect(mechanism, struct.unpack_from(">h", client.call(17, 1, string(mechanism)))[0])
    if mechanism == "PLAIN":
        return authenticate(client, b"\0" + user.encode() + b"\0" + password)[0]
    first = f"n={user},r={secrets.token_hex(16)}"
    code, response = authenticate(client, f"n,,{first}".encode())
    expect(mechanism, code)
    nonce, salt, _ = (field[2:] for field in response.decode().split(","))
    keys = derive(mechanism, password, base64.b64decode(salt))
    last = f"c=biws,r={nonce}"
    signature = hmac.digest(keys["stored key"], f"{first},{response.decode()},{last}".encode(), HASHES[mechanism])
    proof = bytes(a ^ b for a, b in zip(keys["client key"], signature))
    return authenticate(client, f"{last},p={base64.b64encode(proof).decode()}".encode())[0]


def set_configs(client, configs):
    """Sets one config for each (type, name, config, value), and returns the first error code."""
    body = [struct.pack(">i", len(configs))]
    for kind, name, config, value in configs:
        body += [struct.pack(">b", kind), string(name), struct.pack(">i", 1), string(config), b"\0", string(value)]
    return struct.unpack_from(">h", client.call(44, 0, b"".join(body) + b"\0"), 8)[0]


def describe(address, broker, topic):
    """Returns the responses to DescribeConfigs, with synonyms and documentation, and DescribeUserScramCredentials."""
    resources = [(TOPIC, topic), (BROKER, ""), (BROKER, str(broker))]
    body = b"".join(struct.pack(">b", kind) + string(name) + struct.pack(">i", -1) for kind, name in resources)
    client = Client(address)
    return client.call(32, 3, struct.pack(">i", len(resources)) + body + b"\1\1") + client.call(50, 0, b"\0\0\0")


def use(directory, plaintext, sasl):
    directory, plaintext = pathlib.Path(directory), plaintext.split(",")
    user, salt = f"user-{secrets.token_hex(8)}", secrets.token_bytes(16)
    right, wrong = (f"marker-{secrets.token_hex(16)}".encode() for _ in range(2))
    values = {"right password": right, "wrong password": wrong}
    for name, password in list(values.items()):
        for mechanism in HASHES:
            keys = derive(mechanism, password, salt).items()
            values |= {f"{key} ({mechanism}, {name})": value for key, value in keys}
    values = {name: value.hex() for name, value in values.items()}
    (directory / VALUES).write_text(json.dumps({"user": user, "values": values}))

    client = Client(plaintext[0])
    for mechanism in HASHES:
        create_user(client, user, mechanism, right, salt)
    for address in sasl.split(","):
        for mechanism in [*HASHES, "PLAIN"]:
            # A broker may not have applied the new user yet.
            while code := log_in(address, mechanism, user, right):
                expect(mechanism, code, SASL_AUTHENTICATION_FAILED)
            expect("a wrong password", log_in(address, mechanism, user, wrong), SASL_AUTHENTICATION_FAILED)
    # With Kafka, administrators set passwords like this.
    jaas = f'org.apache.kafka.common.security.plain.PlainLoginModule required user_{user}="{right.decode()}";'
    rejected = set_configs(client, [(BROKER, "", "listener.name.sasl_plaintext.plain.sasl.jaas.config", jaas)])
    expect("a password in a config", rejected, INVALID_REQUEST)

    expect("creating a topic", client.create(user, [], replicas=3))
    while (code := client.produce(user, batch([record(0, user.encode())]))) in NOT_AVAILABLE_YET:
        time.sleep(0.1)
    expect("writing a record", code)
    described = [describe(address, broker, user) for broker, address in enumerate(plaintext, 1)]
    (directory / "configs").write_bytes(b"".join(described))


def fill(address):
    client = Client(address)
    names = [f"filler-{topic}" for topic in range(TOPICS)]
    for name in names:
        expect("creating a topic", client.create(name, [], replicas=3))
    for change in range(LOG_BYTES // (2 * TOPICS * VALUE_BYTES)):
        value = f":{change}".rjust(VALUE_BYTES, "0")
        code = set_configs(client, [(TOPIC, name, "leader.replication.throttled.replicas", value) for name in names])
        expect("setting configs", code)


@functools.cache
def spellings(value):
    """The value itself, in hex and in base64, and as Rust prints bytes."""
    escapes = {0: "\\0", 9: "\\t", 10: "\\n", 13: "\\r", 34: '\\"', 92: "\\\\"}
    escaped = "".join(escapes.get(b) or (chr(b) if 32 <= b < 127 else f"\\x{b:02x}") for b in value)
    texts = {value.hex(), value.hex().upper(), ", ".join(map(str, value)), escaped, json.dumps(escaped)[1:-1]}
    for shift in range(3):
        # The value may begin anywhere in a longer message. Characters that also depend on other bytes are left out.
        message = bytes(shift) + value
        encoded = base64.b64encode(message[: len(message) // 3 * 3]).decode()[4 if shift else 0 :]
        texts |= {encoded, encoded.replace("+", "-").replace("/", "_")}
    return [value, *(text.encode() for text in texts)]


def find(root, values, texts):
    """Returns the size of all files, the names of the values in them, and the texts that are in none of them."""
    size, found, missing = 0, set(), set(texts)
    for path in filter(pathlib.Path.is_file, [root, *root.rglob("*")]):
        data = path.read_bytes()
        size += len(data)
        # What `fill` has written would take most of the time.
        data = data.replace(b"." * 1000, b"")
        found |= {name for name, value in values.items() if any(spelling in data for spelling in spellings(value))}
        missing -= {text for text in missing if text in data}
    return size, found, missing


def search(directory):
    saved = json.loads((pathlib.Path(directory) / VALUES).read_text())
    user, values = saved["user"].encode(), {name: bytes.fromhex(value) for name, value in saved["values"].items()}
    # Brokers need these two to check a password.
    stored = {f"{key} ({mechanism}, right password)" for key in ("stored key", "server key") for mechanism in HASHES}
    # For each place: its name in DIR, the values that it contains, and texts that show that the search finds something.
    places = {
        "logs": ("logs", set(), [b"DEBUG", user]),
        "objects in the bucket": ("store", set(), [user]),
        "responses to DescribeConfigs": ("configs", set(), [user]),
        "output of milepost inspect": ("inspected", set(), [user]),
        "metrics": ("metrics", set(), [b"milepost_"]),
        "command lines of processes": ("processes", set(), [b"milepost\0serve"]),
        **{f"data directory of broker {n}": (f"broker-{n}", stored, []) for n in (1, 2, 3)},
    }
    problems = []
    print(f"{'place':<32}{'bytes searched':>16}{'values found':>16}  (of {len(values)})")
    for place, (path, expected, texts) in places.items():
        size, found, missing = find(pathlib.Path(directory) / path, values, texts)
        print(f"{place:<32}{size:>16,}{len(found):>16}")
        problems += [f"{place}: contains the {name}" for name in sorted(found - expected)]
        problems += [f"{place}: lacks the {name}" for name in sorted(expected - found)]
        problems += [f"{place}: lacks {text}, so the search proves nothing" for text in missing]
    sys.exit("\n".join(problems) or None)


if __name__ == "__main__":
    {"use": use, "fill": fill, "search": search}[sys.argv[1]](*sys.argv[2:])
