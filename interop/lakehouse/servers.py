"""The processes under test and around it: SeaweedFS, a broker and the exporter, on free loopback ports."""

import contextlib
import json
import os
import random
import signal
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any, Self

import requests

DANUBE = Path(os.environ["DANUBE_BIN"]).resolve()
LAKEHOUSE = Path(os.environ["DANUBE_LAKEHOUSE_BIN"]).resolve()
TIMEOUT_S = 90
KEY, SECRET = "lake-key", "lake-secret"
os.environ.update(AWS_EC2_METADATA_DISABLED="true", no_proxy="127.0.0.1", NO_PROXY="127.0.0.1")
ENVIRONMENT = {name: value for name, value in os.environ.items() if not name.startswith(("DANUBE_", "AWS_"))}
ENVIRONMENT["AWS_EC2_METADATA_DISABLED"] = "true"
# Below the ephemeral range, so that no connection takes a port before its server binds it.
UNUSED_PORTS = random.SystemRandom().sample(range(12_000, 22_000), 10_000)


def free_port() -> int:
    """The port 10,000 above is free too, because SeaweedFS serves gRPC there."""
    while True:
        port = UNUSED_PORTS.pop()
        with socket.socket() as held, socket.socket() as above, contextlib.suppress(OSError):
            held.bind(("127.0.0.1", port))
            above.bind(("127.0.0.1", port + 10_000))
            return port


def answers(url: str) -> bool:
    try:
        return requests.get(url, timeout=5).status_code < 500
    except requests.RequestException:
        return False


class Process:
    """A program with a directory, a log and a process group of its own."""

    process: subprocess.Popen[bytes] | None = None

    def __init__(self) -> None:
        self.directory = tempfile.TemporaryDirectory(prefix="lakehouse-")
        self.home = Path(self.directory.name)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.kill()
        self.directory.cleanup()

    def spawn(self, *arguments: object, **environment: str) -> None:
        with open(self.home / "log", "wb") as log:
            self.process = subprocess.Popen(
                list(map(str, arguments)), stdout=log, stderr=log, cwd=self.home, env=ENVIRONMENT | environment, process_group=0
            )

    def log(self) -> str:
        return (self.home / "log").read_text(errors="replace")

    def wait_until(self, condition: Callable[[], object]) -> None:
        """Fails with the log if the program ends first."""
        deadline = time.monotonic() + TIMEOUT_S
        while not condition():
            code = self.process.poll()
            assert code is None and time.monotonic() < deadline, f"waited in vain; exit code {code}\n{self.log()[-4000:]}"
            time.sleep(0.05)

    def finish(self, code: int = 0) -> str:
        with contextlib.suppress(subprocess.TimeoutExpired):
            self.process.wait(TIMEOUT_S)
        assert self.process.returncode == code, f"exit code {self.process.returncode}\n{self.log()[-4000:]}"
        return self.log()

    def stop(self) -> None:
        self.process.terminate()
        self.finish()

    def kill(self) -> None:
        if self.process and self.process.returncode is None:
            os.killpg(self.process.pid, signal.SIGKILL)
            self.process.wait()


class Warehouse(Process):
    """SeaweedFS: an S3 server and an Iceberg REST catalog, with the table bucket `lake`."""

    def start(self) -> Self:
        s3, catalog = free_port(), free_port()
        self.s3, self.catalog = f"127.0.0.1:{s3}", f"127.0.0.1:{catalog}"
        self.spawn(
            Path(sys.executable).with_name("weed"), f"-logdir={self.home}", "server", f"-dir={self.home}",
            "-ip=127.0.0.1", "-ip.bind=127.0.0.1", "-master.peers=none", "-master.telemetry=false",
            f"-master.port={free_port()}", f"-volume.port={free_port()}", "-filer", f"-filer.port={free_port()}",
            "-s3", f"-s3.port={s3}", f"-s3.port.iceberg={catalog}", "-s3.port.lance=0",
            f"-filer.localSocket={self.home}/filer.sock", f"-s3.localSocket={self.home}/s3.sock",
            "-master.volumeSizeLimitMB=512", "-volume.max=40", AWS_ACCESS_KEY_ID=KEY, AWS_SECRET_ACCESS_KEY=SECRET,
        )  # fmt: skip
        create = [
            "curl", "-sf", "--max-time", "10", "--aws-sigv4", "aws:amz:us-east-1:s3tables", "--user", f"{KEY}:{SECRET}",
            "-H", "X-Amz-Target: S3Tables.CreateTableBucket", "-H", "Content-Type: application/x-amz-json-1.1",
            "-d", '{"name":"lake"}', f"http://{self.s3}/",
        ]  # fmt: skip
        self.wait_until(lambda: answers(f"http://{self.catalog}/v1/config"))
        self.wait_until(lambda: subprocess.run(create, capture_output=True).returncode == 0)
        return self

    def properties(self) -> dict[str, str]:
        return {
            "uri": f"http://{self.catalog}",
            "warehouse": "s3://lake",
            "credential": f"{KEY}:{SECRET}",
            "oauth2-server-uri": f"http://{self.catalog}/v1/oauth/tokens",
            "s3.endpoint": f"http://{self.s3}",
            "s3.region": "us-east-1",
            "s3.access-key-id": KEY,
            "s3.secret-access-key": SECRET,
        }


class Broker(Process):
    def __init__(self) -> None:
        super().__init__()
        self.address, self.http = f"127.0.0.1:{free_port()}", f"127.0.0.1:{free_port()}"
        self.client_environment = {"DANUBE_ADMIN_ENDPOINT": self.address, "DANUBE_SERVICE_ADDR": self.address}

    def launch(self, *flags: str, program: Path = DANUBE, **environment: str) -> Self:
        addresses = ("--broker-addr", self.address, "--http-addr", self.http, "--extra-admin-addr", "off")
        self.spawn(program, "up", "--data-dir", "data", *addresses, *flags, **environment)
        return self

    def start(self, *flags: str, **options: Any) -> Self:
        self.launch(*flags, **options).wait_until(lambda: "danube ready" in self.log())
        return self

    def run(self, *arguments: object, stdin: str = "") -> str:
        environment = ENVIRONMENT | self.client_environment | {"HOME": str(self.home)}
        command = [DANUBE, *map(str, arguments)]
        done = subprocess.run(command, input=stdin, capture_output=True, text=True, timeout=TIMEOUT_S, env=environment)
        assert done.returncode == 0, done.stderr
        return done.stdout

    def ctl(self, *arguments: object) -> Any:
        return json.loads(self.run("ctl", *arguments, "--output", "json"))

    def produce(self, topic: str, values: list[Any], *flags: str) -> None:
        """Publishes each value as JSON, or encoded by the schema that `flags` name."""
        self.run("ctl", "produce", "--topic", topic, *flags, stdin="\n".join(map(json.dumps, values)))


class Exporter(Process):
    def __init__(self, config: dict[str, Any]) -> None:
        super().__init__()
        self.metrics = f"127.0.0.1:{free_port()}"
        self.config = self.home / "lakehouse.yml"
        self.config.write_text(json.dumps({"metrics_addr": self.metrics, **config}))

    def start(self, *flags: str) -> Self:
        self.spawn(LAKEHOUSE, "--config", self.config, *flags)
        return self

    def metric(self, name: str) -> float:
        """Returns the sum over all tables, or 0 while the exporter starts."""
        try:
            lines = requests.get(f"http://{self.metrics}/metrics", timeout=TIMEOUT_S).text.splitlines()
        except requests.ConnectionError:
            return 0
        return sum(float(line.split()[-1]) for line in lines if line.startswith(f"danube_lakehouse_{name}{{"))
