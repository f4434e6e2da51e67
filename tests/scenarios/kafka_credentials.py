"""The checks of kafka_credentials.sh. Writes to the current directory."""

import os
import re
import socket
import ssl
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from broker_process import BrokerProcess
from kafka import KafkaProducer  # type: ignore[import-untyped]
from kafka_wire import frame
from waiting import wait_until

MILEPOST, TLS_PORT, SASL_PORT = sys.argv[1:]
LOG = Path("logs/broker-1.log")
SETTINGS = [
    "--data-dir=data",
    "--internal-listen=127.0.0.1:0",
    f"--listeners=SSL://127.0.0.1:{TLS_PORT},SASL_PLAINTEXT://127.0.0.1:{SASL_PORT}",
    f"--advertised-listeners=SSL://localhost:{TLS_PORT}",
    "--ssl-client-auth=required",
    "--sasl-enabled-mechanisms=PLAIN,SCRAM-SHA-256",
    "--allow-plain-without-tls=true",
    "--ssl-keystore-password-file=password",
    "--initial-credentials-file=users",
]
API_VERSIONS_REQUEST = frame(18, 0, b"", client_id="")


def run(command: str) -> None:
    result = subprocess.run(command, shell=True, capture_output=True, text=True, check=False)
    assert result.returncode == 0, (command, result.stderr)


def issue(name: str, key: str = "-newkey rsa:2048", options: str = "", ca: str = "ca") -> None:
    """Without extensions, OpenSSL before 3.2 writes X.509 version 1."""
    run(f"openssl req -new {key} -nodes -subj /CN=localhost -keyout {name}.pem -out {name}.csr")
    run(f"openssl x509 -req -in {name}.csr -CA {ca}.pem -CAkey {ca}.pem -set_serial 1 {options} >>{name}.pem")


def create_files() -> None:
    for name in ["ca", "other-ca", "self-signed"]:
        run(f"openssl req -x509 -newkey rsa:2048 -nodes -subj /CN={name} -keyout {name}.pem -out {name}.pem")
    issue("plain")
    issue("expired", options="-days 0")
    issue("foreign", ca="other-ca")
    issue("sha1", options="-sha1")
    issue("p521", key="-newkey ec -pkeyopt ec_paramgen_curve:P-521")
    issue("ed448", key="-newkey ed448")
    Path("extensions").write_text("extendedKeyUsage=serverAuth")
    issue("server-only", options="-extfile extensions")
    issue("ec", key="-newkey ec -pkeyopt ec_paramgen_curve:P-256")
    run("(openssl ec -no_public -in ec.pem | openssl pkcs8 -topk8 -nocrypt; openssl x509 -in ec.pem) >no-public.pem")
    run("keytool -genkeypair -keyalg EC -groupname secp256r1 -dname CN=localhost -keystore k.p12 -storepass secret")
    run("openssl pkcs12 -in k.p12 -passin pass:secret -nodes -out keytool.pem")
    run("for name in ca self-signed keytool; do openssl x509 -in $name.pem; done >trusted.pem")
    Path("password").write_text("secret\n")
    Path("users").write_text("SCRAM-SHA-256=[name=alice,password=secret]")


def is_served(name: str, version: ssl.TLSVersion = ssl.TLSVersion.TLSv1_3, server_name: str = "localhost") -> bool:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.maximum_version = version
    context.set_ciphers("DEFAULT:@SECLEVEL=0")  # Otherwise the client does not load a certificate with SHA-1.
    context.load_verify_locations("trusted.pem")
    context.load_cert_chain(f"{name}.pem")
    try:
        connection = socket.create_connection(("127.0.0.1", int(TLS_PORT)), timeout=30)
        with context.wrap_socket(connection, server_hostname=server_name) as stream:
            stream.sendall(API_VERSIONS_REQUEST)
            return bool(stream.recv(4))
    except OSError:
        return False


def check_refused(name: str, reason: str, server_name: str = "localhost") -> None:
    start = len(LOG.read_text())
    assert not is_served(name, server_name=server_name), name
    wait_until(lambda: reason in LOG.read_text()[start:], reason, 60, 0.1)


def settings(keystore: str, truststore: str = "trusted.pem") -> list[str]:
    return [*SETTINGS, f"--ssl-keystore-location={keystore}", f"--ssl-truststore-location={truststore}"]


@contextmanager
def broker(name: str) -> Iterator[None]:
    keystore = "k.p12" if name == "keytool" else f"{name}.pem"
    with BrokerProcess(MILEPOST, settings(keystore), LOG) as process:
        process.wait_until(lambda: is_served(name), f"a broker with {keystore}", 60)
        yield
        process.stop()


def config_error(keystore: str, truststore: str = "trusted.pem") -> str:
    command = [MILEPOST, "config", "check", *settings(keystore, truststore)]
    result = subprocess.run(command, capture_output=True, text=True, check=False)
    return result.stderr if result.returncode else ""


def check_conversions() -> None:
    assert "openssl req -newkey" in config_error("ed448.pem")
    assert not config_error("k.p12")
    pkcs7 = "crl2pkcs7 -nocrl -certfile ca.pem"
    for writer in ["x509 -in ca.pem -outform DER", "x509 -in ca.pem -trustout", pkcs7, f"{pkcs7} -outform DER"]:
        run(f"rm -f FILE && openssl {writer} -out 'our ca'")
        run(re.findall("`(.*?)`", config_error("plain.pem", "our ca"))[0])
        assert not config_error("plain.pem", "FILE"), writer


def check_clients() -> None:
    for name in ["plain", "self-signed", "keytool", "no-public", "p521"]:
        assert is_served(name) and is_served(name, ssl.TLSVersion.TLSv1_2), name
    check_refused("expired", "expired")
    check_refused("foreign", "is not trusted")
    check_refused("server-only", "clientAuth")
    check_refused("sha1", "-sha256")
    check_refused("ed448", "rare curve")
    check_refused("plain", "SNI", server_name="kafka.1")
    run("cp sha1.csr REQUEST && cp ca.pem CA && cp ca.pem KEY")
    run(re.findall("`(openssl x509 -req .*?)`", LOG.read_text())[0])
    run("(cat NEW; openssl pkey -in sha1.pem) >renewed.pem")
    assert is_served("renewed")
    for offset, mechanism in enumerate(["SCRAM-SHA-256", "PLAIN"]):
        producer = KafkaProducer(
            bootstrap_servers=f"127.0.0.1:{SASL_PORT}",
            security_protocol="SASL_PLAINTEXT",
            sasl_mechanism=mechanism,
            sasl_plain_username="alice",
            sasl_plain_password="secret",
        )
        assert producer.send("plain", b"value", partition=0).get(30).offset == offset
        producer.close()


def check_system_cas() -> None:
    """Without a CA in its flags, a command reads SSL_CERT_FILE."""
    Path("ssl.properties").write_text("security.protocol=SSL\nssl.keystore.location=plain.pem")
    command = [MILEPOST, "topics", "list", f"--bootstrap=localhost:{TLS_PORT}", "--command-config=ssl.properties"]
    text = Path("trusted.pem").read_text()
    files = {text.encode(encoding): "" for encoding in ["utf-8", "utf-8-sig", "utf-16"]}
    files[(text.replace("\nM", "\n!", 1) + text).encode()] = "warning: SSL_CERT_FILE is used only in part"
    for content, warning in files.items():
        Path("system.pem").write_bytes(content)
        environment = {**os.environ, "SSL_CERT_FILE": "system.pem"}
        result = subprocess.run(command, env=environment, capture_output=True, text=True, check=False)
        assert result.returncode == 0 and warning in result.stderr and bool(warning) == bool(result.stderr), result


os.umask(0o077)
create_files()
check_conversions()
for own in ["plain", "keytool", "no-public", "p521"]:
    with broker(own):
        tls = f"--client-tls-ca trusted.pem --client-tls-certificate {own}.pem"
        subprocess.run([MILEPOST, "topics", "create", own, f"--bootstrap=localhost:{TLS_PORT}", *tls.split()], check=True)
        if own == "plain":
            check_system_cas()
            check_clients()
