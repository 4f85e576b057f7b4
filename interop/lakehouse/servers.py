"""Runs SeaweedFS and the exporter on free loopback ports."""

import contextlib
import json
import os
import random
import socket
import subprocess
import sys
from pathlib import Path
from typing import Any, Self

import requests
from brokers import HOST, TIMEOUT_S, Process, free_address

LAKEHOUSE = Path(os.environ["DANUBE_LAKEHOUSE_BIN"]).resolve()
KEY, SECRET = "lake-key", "lake-secret"
os.environ.update(AWS_EC2_METADATA_DISABLED="true", no_proxy=f"127.0.0.1,{HOST}", NO_PROXY=f"127.0.0.1,{HOST}")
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


class Warehouse(Process):
    """SeaweedFS: an S3 server and an Iceberg REST catalog, with the table bucket `lake`."""

    def __init__(self) -> None:
        super().__init__(own_group=True)

    def start(self) -> Self:
        s3, catalog = free_port(), free_port()
        self.s3, self.catalog = f"127.0.0.1:{s3}", f"127.0.0.1:{catalog}"
        command = [
            Path(sys.executable).with_name("weed"), f"-logdir={self.home}", "server", f"-dir={self.home}",
            "-ip=127.0.0.1", "-ip.bind=127.0.0.1", "-master.peers=none", "-master.telemetry=false",
            f"-master.port={free_port()}", f"-volume.port={free_port()}", "-filer", f"-filer.port={free_port()}",
            "-s3", f"-s3.port={s3}", f"-s3.port.iceberg={catalog}", "-s3.port.lance=0",
            f"-filer.localSocket={self.home}/filer.sock", f"-s3.localSocket={self.home}/s3.sock",
            "-master.volumeSizeLimitMB=512", "-volume.max=40",
        ]  # fmt: skip
        self.spawn(command, ENVIRONMENT | {"AWS_ACCESS_KEY_ID": KEY, "AWS_SECRET_ACCESS_KEY": SECRET})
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


class Exporter(Process):
    def __init__(self, config: dict[str, Any]) -> None:
        super().__init__()
        self.metrics = free_address()
        self.config = self.home / "lakehouse.yml"
        self.config.write_text(json.dumps({"metrics_addr": self.metrics, **config}))

    def start(self, *flags: str) -> Self:
        self.spawn([LAKEHOUSE, "--config", self.config, *flags], ENVIRONMENT)
        return self

    def metric(self, name: str) -> float:
        """Returns the sum over all tables, or 0 while the exporter starts."""
        try:
            lines = requests.get(f"http://{self.metrics}/metrics", timeout=TIMEOUT_S).text.splitlines()
        except requests.ConnectionError:
            return 0
        return sum(float(line.split()[-1]) for line in lines if line.startswith(f"danube_lakehouse_{name}{{"))
