"""Runs the binary in DANUBE_BIN as brokers and clusters on free loopback ports, and runs `ctl` against them."""

import base64
import json
import os
import secrets
import shutil
import signal
import socket
import ssl
import subprocess
import sys
import tempfile
import time
import urllib.request
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, closing, contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Self

DANUBE = Path(os.environ["DANUBE_BIN"]).resolve()
TIMEOUT_S = 90
#: An address of this process alone, so that no other test takes a port before its server starts or while it restarts.
HOST = f"127.{1 + (os.getpid() >> 8) % 250}.{os.getpid() & 255}.1" if sys.platform == "linux" else "127.0.0.1"


def free_address() -> str:
    with socket.create_server((HOST, 0)) as probe:
        # Leaves the port in TIME_WAIT, so that the system does not offer it again.
        with socket.create_connection(probe.getsockname()):
            probe.accept()[0].close()
        return f"{HOST}:{probe.getsockname()[1]}"


def host_port(address: str) -> tuple[str, int]:
    host, port = address.split(":")
    return host, int(port)


def is_listening(address: str) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(host_port(address)) == 0


def wait_until(condition: Callable[[], object], what: str = "the condition holds", timeout_s: float = TIMEOUT_S) -> None:
    deadline = time.monotonic() + timeout_s
    while not condition():
        assert time.monotonic() < deadline, f"timed out waiting until {what}"
        time.sleep(0.05)


class Process:
    """A program with a temporary directory and a log of all its runs. With `own_group`, `kill` ends its children too."""

    def __init__(self, *, own_group: bool = False) -> None:
        # A TemporaryDirectory would be removed at exit before a shared server has been closed.
        self.home = Path(tempfile.mkdtemp(prefix="danube-"))
        self.log = self.home / "log"
        self.log.touch()
        self.own_group = own_group
        self.process: subprocess.Popen[bytes] | None = None
        self.output_start = 0

    def spawn(self, command: Sequence[object], environment: Mapping[str, str]) -> None:
        self.output_start = self.log.stat().st_size
        with self.log.open("ab") as log:
            self.process = subprocess.Popen(
                [str(word) for word in command],
                cwd=self.home,
                env=environment,
                stdout=log,
                stderr=log,
                process_group=0 if self.own_group else None,
            )

    def output(self) -> str:
        """Returns what the latest run has printed."""
        return self.log.read_bytes()[self.output_start :].decode(errors="replace")

    def wait_until(self, condition: Callable[[], object]) -> None:
        """Fails with the output on a timeout, or if the program ends first."""
        deadline = time.monotonic() + TIMEOUT_S
        while not condition():
            assert self.process.poll() is None, f"exit code {self.process.returncode}\n{self.output()[-4000:]}"
            assert time.monotonic() < deadline, f"timed out\n{self.output()[-4000:]}"
            time.sleep(0.05)

    def finish(self, code: int = 0) -> str:
        """Waits until the program ends with `code`, and returns its output."""
        with suppress(subprocess.TimeoutExpired):
            self.process.wait(TIMEOUT_S)
        assert self.process.returncode == code, f"exit code {self.process.returncode}\n{self.output()[-4000:]}"
        return self.output()

    def stop(self) -> None:
        self.process.terminate()
        self.finish()

    def kill(self) -> None:
        if self.process is None or self.process.returncode is not None:
            return
        if self.own_group:
            os.killpg(self.process.pid, signal.SIGKILL)
        else:
            self.process.kill()
        self.process.wait()

    def close(self) -> None:
        self.kill()
        shutil.rmtree(self.home)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


@dataclass
class Stored:
    payload: bytes
    key: str | None
    attributes: dict[str, str]
    #: The message as `ctl topics peek` prints it.
    fields: dict[str, Any]


def to_stored(fields: dict[str, Any]) -> Stored:
    payload = base64.b64decode(fields["payload"]) if fields["encoding"] == "base64" else fields["payload"].encode()
    return Stored(payload, fields["routing_key"], fields["attributes"], fields)


class Broker(Process):
    """A broker that keeps its addresses and data across restarts. `with` starts it, and `closing` does not.

    `config` is its configuration file, `environment` has all of its variables, and `wrapper` precedes its command.
    """

    def __init__(
        self,
        *flags: str,
        config: dict[str, Any] | None = None,
        mqtt: bool = False,
        secured: bool = False,
        environment: Mapping[str, str] | None = None,
        wrapper: Sequence[str] = (),
    ) -> None:
        super().__init__()
        self.program = DANUBE
        self.wrapper = wrapper
        self.environment = dict(environment or {})
        self.data = self.home / "data"
        self.grpc = free_address()
        self.http = free_address()
        self.mqtt = free_address() if mqtt else None
        scheme = "https" if secured else "http"
        self.url = f"{scheme}://{self.grpc}"
        self.http_url = f"{scheme}://{self.http}"
        self.ca = self.data / "tls/ca.pem" if secured else None
        self.admin_token_file = self.data / "tls/bootstrap_admin.token"
        self.flags = [*flags, "--broker-addr", self.grpc, "--http-addr", self.http, "--extra-admin-addr", "off"]
        if self.mqtt:
            self.flags += ["--mqtt-addr", self.mqtt]
        if secured:
            self.flags += ["--auth-mode", "auto-tls"]
        if config:
            (self.home / "config.yaml").write_text(json.dumps(config))
            self.flags += ["--config-file", str(self.home / "config.yaml")]

    @classmethod
    @contextmanager
    def cluster(cls, **options: Any) -> Iterator[list[Self]]:
        """Runs a cluster of three brokers, each with these constructor options."""
        seeds = [free_address() for _ in range(3)]
        secret = secrets.token_hex(32)
        with ExitStack() as stack:
            brokers = []
            for seed in seeds:
                broker = stack.enter_context(closing(cls("--raft-addr", seed, "--seed-nodes", ",".join(seeds), **options)))
                if broker.ca:
                    broker.environment["DANUBE_CLUSTER_SECRET"] = secret
                brokers.append(broker.launch())
            yield [broker.wait_until_ready() for broker in brokers]

    def launch(self, *flags: str) -> Self:
        """Starts the process and does not wait. `flags` apply only to this run."""
        self.spawn([*self.wrapper, self.program, "up", "--data-dir", self.data, *self.flags, *flags], self.environment)
        return self

    def wait_until_ready(self) -> Self:
        self.wait_until(lambda: "danube ready" in self.output())
        return self

    def start(self, *flags: str) -> Self:
        return self.launch(*flags).wait_until_ready()

    def restart(self) -> None:
        self.kill()
        self.start()

    def close(self) -> None:
        """Also fails if the broker has logged a panic."""
        self.kill()
        log = self.log.read_text(errors="replace")
        super().close()
        assert "panicked" not in log, log

    def __enter__(self) -> Self:
        try:
            return self.start()
        except BaseException:
            self.close()
            raise

    def client_environment(self) -> dict[str, str]:
        """Returns the variables that point `danube` commands at this broker, and away from the user's contexts."""
        return {"DANUBE_ADMIN_ENDPOINT": self.url, "DANUBE_SERVICE_ADDR": self.url, "HOME": str(self.home)}

    def admin_token(self) -> str:
        return self.admin_token_file.read_text().strip()

    def run(self, *arguments: object, stdin: str = "") -> str:
        """Runs a `danube` command as the administrator. Returns its output, or raises AssertionError with its error."""
        command = [DANUBE, *map(str, arguments)]
        if self.ca:
            command += ["--ca", self.ca, "--token-file", self.admin_token_file]
        environment = self.client_environment()
        done = subprocess.run(command, input=stdin, env=environment, capture_output=True, text=True, timeout=TIMEOUT_S)
        assert done.returncode == 0, done.stderr
        return done.stdout.strip()

    def ctl(self, *arguments: object) -> str:
        return self.run("ctl", *arguments)

    def ctl_until_done(self, *arguments: object) -> str:
        """Repeats an idempotent command while it fails. In a cluster, any stall can cause an election that fails it."""
        deadline = time.monotonic() + TIMEOUT_S
        while time.monotonic() < deadline:
            with suppress(AssertionError):
                return self.ctl(*arguments)
            time.sleep(0.2)
        return self.ctl(*arguments)

    def ctl_json(self, *arguments: object) -> Any:
        return json.loads(self.ctl(*arguments, "--output", "json"))

    def grant(self, name: str, permissions: str, scope: str = "topic", resource: str = "/default/**") -> str:
        """Returns the token of a new principal, whose role and binding have its name."""
        self.ctl("security", "roles", "create", name, "--permissions", permissions)
        principal = ["--principal-type", "service_account", "--principal-name", name]
        self.ctl("security", "bindings", "create", name, *principal, "--roles", name, "--scope", scope, "--resource", resource)
        return self.ctl("security", "tokens", "issue", "--subject", name, "--ttl", "1h")

    def register_schema(self, subject: str, json_schema: dict[str, Any]) -> None:
        self.ctl("schemas", "register", subject, "--schema-type", "json_schema", "--schema", json.dumps(json_schema))

    def produce(self, topic: str, values: list[Any], *flags: str) -> None:
        """Publishes each value as JSON, or encoded by the schema that `flags` name."""
        self.run("ctl", "produce", "--topic", topic, *flags, stdin="\n".join(map(json.dumps, values)))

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

    def metric(self, series: str) -> float:
        """Returns the sum of the series that begin with `series`, a name with or without labels."""
        headers = {"Authorization": f"Bearer {self.admin_token()}"} if self.ca else {}
        handlers = [urllib.request.HTTPSHandler(context=ssl.create_default_context(cafile=self.ca))] if self.ca else []
        request = urllib.request.Request(f"{self.http_url}/metrics", headers=headers)
        with urllib.request.build_opener(urllib.request.ProxyHandler({}), *handlers).open(request, timeout=TIMEOUT_S) as page:
            lines = [line for line in page.read().decode().splitlines() if line.startswith((f"{series} ", f"{series}{{"))]
        assert lines, f"no series {series}"
        return sum(float(line.rsplit(" ", 1)[1]) for line in lines)
