"""Runs the binary in DANUBE_BIN as a broker or an edge on free loopback ports, and connects paho-mqtt to it."""

import base64
import json
import os
import queue
import socket
import ssl
import subprocess
import tempfile
import threading
import time
import urllib.request
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Self

from paho.mqtt import client as paho

TIMEOUT_S = 60
V3, V5 = paho.MQTTv311, paho.MQTTv5


def free_address() -> str:
    """Returns a free port on a loopback address of this process, which other tests cannot take during a restart."""
    with socket.socket() as probe:
        probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        probe.bind((f"127.{1 + (os.getpid() >> 8) % 250}.{os.getpid() & 255}.1", 0))
        probe.listen()
        # Leaves the port in TIME_WAIT, so that the system does not offer it again.
        with socket.create_connection(probe.getsockname()):
            probe.accept()[0].close()
        return "{}:{}".format(*probe.getsockname())


def host_port(address: str) -> tuple[str, int]:
    host, port = address.split(":")
    return host, int(port)


def wait_until(condition: Callable[[], object], timeout_s: float = TIMEOUT_S) -> None:
    deadline = time.monotonic() + timeout_s
    while not condition():
        assert time.monotonic() < deadline, "timed out"
        time.sleep(0.05)


@dataclass
class Stored:
    payload: bytes
    key: str | None
    attributes: dict[str, str]
    #: The message as `ctl topics peek` prints it.
    fields: dict[str, Any]


class Broker:
    """A standalone broker, which `with` starts. `config` is its configuration file, and `wrapper` precedes its command."""

    def __init__(
        self,
        *flags: str,
        config: dict[str, Any] | None = None,
        mqtt: bool = False,
        secured: bool = False,
        environment: dict[str, str] | None = None,
        wrapper: Sequence[str] = (),
    ) -> None:
        self.folder = tempfile.TemporaryDirectory(prefix="danube-edge-")
        self.home = Path(self.folder.name)
        self.data, self.log = self.home / "data", self.home / "log"
        self.grpc, self.http, self.mqtt = free_address(), free_address(), free_address()
        self.scheme = "https" if secured else "http"
        self.url = f"{self.scheme}://{self.grpc}"
        self.ca = self.data / "tls/ca.pem" if secured else None
        self.admin_token_file = self.data / "tls/bootstrap_admin.token"
        self.config, self.environment = config, environment or {}
        self.command = [*wrapper, os.environ["DANUBE_BIN"], "up", "--data-dir", str(self.data), *flags]
        self.command += ["--broker-addr", self.grpc, "--http-addr", self.http, "--extra-admin-addr", "off"]
        self.command += ["--mqtt-addr", self.mqtt] if mqtt else []
        self.command += ["--auth-mode", "auto-tls"] if secured else []

    def start(self) -> Self:
        """Starts the process with the current `config`. Raises AssertionError with its log if it fails."""
        command = list(self.command)
        if self.config:
            (self.home / "config.yaml").write_text(json.dumps(self.config))
            command += ["--config-file", str(self.home / "config.yaml")]
        with self.log.open("a") as log:
            self.process = subprocess.Popen(command, env=self.environment, stdout=subprocess.PIPE, stderr=log, text=True)
        watchdog = threading.Timer(TIMEOUT_S, self.process.kill)
        watchdog.start()
        assert self.process.stdout
        line = self.process.stdout.readline()
        watchdog.cancel()
        if not line.startswith("danube ready"):
            self.kill()
            raise AssertionError(self.log.read_text())
        return self

    def kill(self) -> None:
        with self.process:
            self.process.kill()

    def stop(self) -> int:
        """Stops the broker gracefully, and returns its exit code."""
        self.process.terminate()
        self.process.communicate(timeout=TIMEOUT_S)
        return self.process.returncode

    def restart(self) -> None:
        self.kill()
        self.start()

    def ctl(self, *arguments: str) -> str:
        command = [os.environ["DANUBE_BIN"], "ctl", *arguments, "--endpoint", self.url]
        if self.ca:
            command += ["--ca", str(self.ca), "--token-file", str(self.admin_token_file)]
        done = subprocess.run(command, env={"HOME": str(self.home)}, capture_output=True, text=True, timeout=TIMEOUT_S)
        assert done.returncode == 0, done.stderr
        return done.stdout.strip()

    def ctl_json(self, *arguments: str) -> Any:
        return json.loads(self.ctl(*arguments, "--output", "json"))

    def grant(self, name: str, permissions: str, scope: str, resource: str) -> str:
        """Returns the token of a new principal, whose role and binding have its name."""
        self.ctl("security", "roles", "create", name, "--permissions", permissions)
        principal = ["--principal-type", "service_account", "--principal-name", name]
        self.ctl("security", "bindings", "create", name, *principal, "--roles", name, "--scope", scope, "--resource", resource)
        return self.ctl("security", "tokens", "issue", "--subject", name, "--ttl", "1h")

    def register_schema(self, subject: str, json_schema: dict[str, Any]) -> None:
        (self.home / "schema.json").write_text(json.dumps(json_schema))
        self.ctl("schemas", "register", subject, "--schema-type", "json_schema", "--file", str(self.home / "schema.json"))

    def metric(self, series: str) -> float:
        """Returns the sum of the series that begin with `series`, a name with or without labels."""
        headers = {"Authorization": f"Bearer {self.admin_token_file.read_text().strip()}"} if self.ca else {}
        handlers = [urllib.request.HTTPSHandler(context=ssl.create_default_context(cafile=self.ca))] if self.ca else []
        request = urllib.request.Request(f"{self.scheme}://{self.http}/metrics", headers=headers)
        with urllib.request.build_opener(urllib.request.ProxyHandler({}), *handlers).open(request, timeout=TIMEOUT_S) as page:
            lines = [line for line in page.read().decode().splitlines() if line.startswith((f"{series} ", f"{series}{{"))]
        assert lines, f"no series {series}"
        return sum(float(line.rsplit(" ", 1)[1]) for line in lines)

    def messages(self, topic: str) -> list[Stored]:
        """Returns all messages of a topic or partition, in order."""
        found: list[Stored] = []
        start = "earliest"
        while page := self.ctl_json("topics", "peek", topic, "--from", start, "--count", "1000"):
            found += map(to_stored, page)
            start = f"offset:{page[-1]['offset'] + 1}"
        return found

    def payloads(self, topic: str) -> list[bytes]:
        return [message.payload for message in self.messages(topic)]

    def __enter__(self) -> Self:
        return self.start()

    def __exit__(self, *_: object) -> None:
        self.kill()
        log = self.log.read_text()
        self.folder.cleanup()
        assert "panicked" not in log, log


def to_stored(fields: dict[str, Any]) -> Stored:
    payload = base64.b64decode(fields["payload"]) if fields["encoding"] == "base64" else fields["payload"].encode()
    return Stored(payload, fields["key"], fields["attributes"], fields)


class Edge(Broker):
    """An edge that forwards to `cluster_url`; without one, to a port where nothing listens."""

    def __init__(self, cluster_url: str | None = None, *flags: str, name: str = "plant", **options: Any) -> None:
        self.name = name
        cluster_url = cluster_url or f"http://{free_address()}"
        super().__init__("--mode", "edge", "--edge-name", name, "--cloud-endpoint", cluster_url, *flags, mqtt=True, **options)

    def status(self) -> dict[str, Any]:
        return self.ctl_json("edge", "status")


class Device:
    """A paho-mqtt client, which `with` connects. It does not reconnect. `events` has what it receives, with reason codes."""

    def __init__(self, broker: Broker, version: int = V5, client_id: str = "device", token: str | None = None) -> None:
        self.address = host_port(broker.mqtt)
        self.events: queue.Queue[tuple[str, Any]] = queue.Queue()
        self.client = client = paho.Client(
            paho.CallbackAPIVersion.VERSION2, client_id, protocol=version, reconnect_on_failure=False
        )
        client.max_inflight_messages_set(256)
        if broker.ca:
            client.tls_set(str(broker.ca))
        if token:
            client.username_pw_set("device", token)
        client.on_connect = lambda _c, _u, _flags, reason, _p: self.events.put(("connack", reason.value))
        client.on_publish = lambda _c, _u, _id, reason, _p: self.events.put(("ack", reason.value))
        client.on_subscribe = lambda _c, _u, _id, reasons, _p: self.events.put(("suback", [each.value for each in reasons]))
        client.on_disconnect = lambda _c, _u, flags, reason, _p: self.events.put(
            ("closed", reason.value if flags.is_disconnect_packet_from_server else None)
        )

    def connect(self, **options: Any) -> tuple[str, Any]:
        self.client.connect(*self.address, **options)
        self.client.loop_start()
        return self.next()

    def next(self) -> tuple[str, Any]:
        return self.events.get(timeout=TIMEOUT_S)

    def publish(self, topic: str, payload: bytes, qos: int = 1, **options: Any) -> tuple[str, Any]:
        """Returns ("ack", reason code), or ("closed", the reason code of a DISCONNECT or None)."""
        self.client.publish(topic, payload, qos, **options)
        return self.next()

    def publish_all(self, topic: str, payloads: Sequence[bytes], qos: int = 1) -> int:
        """Publishes up to 65,535 messages at once. Returns how many were acknowledged before anything else happened."""
        for payload in payloads:
            self.client.publish(topic, payload, qos)
        return next((count for count in range(len(payloads)) if self.next() != ("ack", 0)), len(payloads))

    def close(self) -> None:
        self.client.disconnect()
        self.client.loop_stop()

    def __enter__(self) -> Self:
        answer = self.connect()
        assert answer == ("connack", 0), answer
        return self

    def __exit__(self, *_: object) -> None:
        self.close()
