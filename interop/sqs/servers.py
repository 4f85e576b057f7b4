"""Starts brokers and moto on loopback. Each deployment is started once, and ends with the process."""

import atexit
import os
import secrets
import select
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from functools import cache
from pathlib import Path

TIMEOUT_S = 90
# On an address of its own, no other test can take a port between its choice and its use.
HOST = f"127.{1 + os.getpid() // 250 % 250}.{os.getpid() % 250}.46" if sys.platform == "linux" else "127.0.0.1"

# Clients must find no real credentials, endpoints or proxies, and brokers no settings of the user.
BINARY = os.environ["DANUBE_BIN"]
for variable in list(os.environ):
    if variable.startswith(("AWS_", "DANUBE_", "CELERY_")) or variable.lower().endswith(("_proxy", "_ca_bundle")):
        del os.environ[variable]
os.environ.update(AWS_EC2_METADATA_DISABLED="true", AWS_CONFIG_FILE=os.devnull, AWS_SHARED_CREDENTIALS_FILE=os.devnull)

_at_exit = ExitStack()
atexit.register(_at_exit.close)


def until(what: str, condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + TIMEOUT_S
    while not condition():
        if time.monotonic() > deadline:
            raise AssertionError(f"timed out waiting until {what}")
        time.sleep(0.05)


def temporary_directory() -> Path:
    return Path(_at_exit.enter_context(tempfile.TemporaryDirectory(prefix="danube-sqs-")))


def free_ports(count: int) -> list[int]:
    with ExitStack() as stack:
        return [stack.enter_context(socket.create_server((HOST, 0))).getsockname()[1] for _ in range(count)]


def is_listening(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex((HOST, port)) == 0


@contextmanager
def running(command: list[str], log: Path, **environment: str) -> Iterator[subprocess.Popen[str]]:
    with log.open("a") as errors:
        process = subprocess.Popen(command, stdout=subprocess.PIPE, stderr=errors, text=True, env=os.environ | environment)
    with process:
        try:
            yield process
        finally:
            process.kill()


class Broker:
    def __init__(self, *flags: str, **environment: str) -> None:
        self.home, self.flags, self.environment = temporary_directory(), flags, environment
        self.start()

    def start(self) -> None:
        addresses = ["--broker-addr", "127.0.0.1:0", "--http-addr", "127.0.0.1:0", "--extra-admin-addr", "off"]
        command = [BINARY, "start", "--data-dir", str(self.home / "data"), *addresses, *self.flags]
        self.process = _at_exit.enter_context(running(command, self.home / "log", **self.environment))

    def wait_until_ready(self) -> dict[str, str]:
        """Returns the fields of the ready line."""
        output = self.process.stdout
        line = output.readline() if output and select.select([output], [], [], TIMEOUT_S)[0] else ""
        if not line.startswith("danube ready "):
            raise AssertionError(f"the broker printed {line!r} and logged:\n{(self.home / 'log').read_text()}")
        self.ready = dict(field.split("=", 1) for field in line.split() if "=" in field)
        return self.ready

    def kill(self) -> None:
        self.process.kill()
        self.process.wait()


@dataclass
class Deployment:
    endpoints: list[str]
    admin_url: str = ""
    ca: str | None = None
    admin_token: str = "dummy"

    @classmethod
    def of(cls, *brokers: Broker) -> "Deployment":
        ready = [broker.wait_until_ready() for broker in brokers]
        return cls([fields["http"] for fields in ready], ready[0]["admin"])

    def ctl(self, *arguments: str) -> str:
        security = ["--ca", self.ca, "--token", self.admin_token] if self.ca else []
        command = [BINARY, "ctl", "--endpoint", self.admin_url, *security, *arguments]
        done = subprocess.run(command, capture_output=True, text=True, timeout=TIMEOUT_S)
        if done.returncode:
            raise AssertionError(f"ctl {arguments}: {done.stderr}")
        return done.stdout


@cache
def standalone() -> Deployment:
    return Deployment.of(Broker())


@cache
def secured_cluster() -> Deployment:
    return start_secured_cluster()[0]


def start_secured_cluster() -> tuple[Deployment, list[Broker]]:
    seeds, secret = [f"{HOST}:{port}" for port in free_ports(3)], secrets.token_hex(32)
    flags = ["--auth-mode", "auto-tls", "--seed-nodes", ",".join(seeds)]
    brokers = [Broker(*flags, "--raft-addr", seed, DANUBE_CLUSTER_SECRET=secret) for seed in seeds]
    cluster, tls = Deployment.of(*brokers), brokers[0].home / "data/tls"
    cluster.ca, cluster.admin_token = str(tls / "ca.pem"), (tls / "bootstrap_admin.token").read_text().strip()
    return cluster, brokers


@cache
def moto() -> Deployment:
    [port] = free_ports(1)
    command = [sys.executable, "-m", "moto.server", "--host", HOST, "--port", str(port)]
    _at_exit.enter_context(running(command, temporary_directory() / "log"))
    until("moto listens", lambda: is_listening(port))
    return Deployment([f"http://{HOST}:{port}"])
