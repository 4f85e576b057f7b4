"""Runs the binary in DANUBE_BIN as a broker on free loopback ports."""

import os
import socket
import subprocess
import tempfile
import threading
from pathlib import Path

TIMEOUT_S = 60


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


class Broker:
    """`settings` are configuration keys in the form of their variables, such as `http__api="off"`."""

    def __init__(self, *, open_files: int | None = None, **settings: str) -> None:
        self.folder = tempfile.TemporaryDirectory(prefix="danube-http-")
        self.home = Path(self.folder.name)
        self.grpc, self.http = free_address(), free_address()
        self.url = f"{'https' if 'auth__mode' in settings else 'http'}://{self.http}"
        self.ca = self.home / "data/tls/ca.pem"
        self.log = self.home / "log"
        settings |= {"broker_addr": self.grpc, "http_addr": self.http, "extra_admin_addr": "off"}
        self.environment = {f"DANUBE_{key.upper()}": value for key, value in settings.items()}
        self.command = [os.environ["DANUBE_BIN"], "start", "--data-dir", str(self.home / "data")]
        if open_files:
            self.command[:0] = ["sh", "-c", f'ulimit -n {open_files} && exec "$@"', "sh"]
        self.spawn()

    def spawn(self) -> None:
        with self.log.open("a") as log:
            self.process = subprocess.Popen(self.command, env=self.environment, stdout=subprocess.PIPE, stderr=log, text=True)

    def ready(self) -> "Broker":
        watchdog = threading.Timer(TIMEOUT_S, self.process.kill)
        watchdog.start()
        assert self.process.stdout
        line = self.process.stdout.readline()
        watchdog.cancel()
        assert line.startswith("danube ready"), self.log.read_text()
        return self

    def kill(self) -> None:
        with self.process:
            self.process.kill()

    def restart(self) -> None:
        self.kill()
        self.spawn()
        self.ready()

    def ctl(self, *arguments: str) -> str:
        command = [os.environ["DANUBE_BIN"], "ctl", *arguments, "--endpoint", self.url.replace(self.http, self.grpc)]
        if self.ca.exists():
            command += ["--ca", str(self.ca), "--token-file", str(self.ca.with_name("bootstrap_admin.token"))]
        done = subprocess.run(command, env={"HOME": str(self.home)}, capture_output=True, text=True, timeout=TIMEOUT_S)
        assert done.returncode == 0, done.stderr
        return done.stdout.strip()

    def __enter__(self) -> "Broker":
        return self

    def __exit__(self, *_: object) -> None:
        self.kill()
        self.folder.cleanup()
