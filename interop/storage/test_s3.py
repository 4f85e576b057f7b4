"""A real S3 server has a log; broker, server and disk are lost at bad moments, and nothing that was acknowledged is.

The binary comes from DANUBE_BIN, the server from this environment. Both run on free ports of the loopback address and
are ended by their process ids.
"""

import contextlib
import http.client
import json
import os
import pathlib
import random
import shutil
import socket
import subprocess
import sys
import tempfile
import time
import unittest

DANUBE = os.environ["DANUBE_BIN"]
WEED = pathlib.Path(sys.executable).with_name("weed")
PATIENCE = 90
TOPIC = "/default/ledger"
# How often the broker loses its machine: twice in `verify`, and four times in `soak`.
LIVES = max(2, int(os.environ.get("DANUBE_TEST_ROUNDS", 0)) // 20)
# Each is handed out once, because a port stays free until its server has started.
UNUSED_PORTS = random.SystemRandom().sample(range(12_000, 22_000), 10_000)


def free_ports(count):
    """Ports that nobody has now, nor those 10000 above them, which the server takes for its other half."""
    ports = []
    with contextlib.ExitStack() as taken:
        while len(ports) < count:
            held, above = taken.enter_context(socket.socket()), taken.enter_context(socket.socket())
            # Below the ephemeral range, so that no connection takes a port before the server binds it.
            port = UNUSED_PORTS.pop()
            with contextlib.suppress(OSError):
                held.bind(("127.0.0.1", port))
                above.bind(("127.0.0.1", port + 10_000))
                ports.append(port)
    return ports


def wait(what, holds):
    begun = time.monotonic()
    while not holds():
        if time.monotonic() - begun > PATIENCE:
            raise AssertionError(f"waited {PATIENCE} s in vain for {what}")
        time.sleep(min(0.3, 0.05 + (time.monotonic() - begun) / 4))


class Server:
    """An S3 server with one bucket."""

    def __init__(self, home):
        self.home, self.ports = home, free_ports(4)
        self.start()
        wait("the bucket", lambda: self.ask("PUT", "/logs") == 200)

    def start(self):
        master, volume, filer, s3 = self.ports
        arguments = [
            WEED, "server", f"-dir={self.home}", "-ip=127.0.0.1", "-ip.bind=127.0.0.1",
            f"-master.port={master}", f"-volume.port={volume}", "-filer", f"-filer.port={filer}",
            "-s3", f"-s3.port={s3}", "-master.volumeSizeLimitMB=64", "-volume.max=20",
            # Alone it has nobody to be elected by, and is back sooner. No port but ours.
            "-master.peers=none", "-s3.port.iceberg=0", "-s3.port.lance=0", "-master.telemetry=false",
        ]
        with open(self.home / "server.log", "ab") as log:
            self.process = subprocess.Popen(arguments, stdout=log, stderr=log, cwd=self.home)
        try:
            wait("the S3 server", lambda: self.ask("GET", "/") == 200)
        except AssertionError as late:
            code, said = self.process.poll(), (self.home / "server.log").read_text()[-3000:]
            self.kill()
            raise AssertionError(f"{late}; exit code {code}; its log ends:\n{said}") from None

    def ask(self, method, path):
        try:
            connection = http.client.HTTPConnection("127.0.0.1", self.ports[3], timeout=5)
            with contextlib.closing(connection):
                connection.request(method, path)
                return connection.getresponse().status
        except OSError:
            return None

    def kill(self):
        self.process.kill()
        self.process.wait()

    @property
    def options(self):
        endpoint = f"endpoint=http://127.0.0.1:{self.ports[3]}"
        return [endpoint, "access_key=any", "secret_key=any", "region=us-east-1"]


class Broker:
    """A broker that can lose its machine."""

    def __init__(self, home, *flags, host="127.0.0.1", environment=None):
        self.home, self.environment = home, environment or {}
        self.addresses = [f"{host}:{port}" for port in free_ports(2)]
        self.start(*flags)

    def start(self, *flags):
        broker, http_address = self.addresses
        environment = {name: value for name, value in os.environ.items() if not name.startswith("DANUBE_")}
        with open(self.home / "broker.log", "ab") as log:
            self.process = subprocess.Popen(
                [DANUBE, "start", "--data-dir", self.home / "data", "--broker-addr", broker,
                 "--http-addr", http_address, *flags],
                stdout=subprocess.PIPE, stderr=log, env=environment | self.environment, text=True,
            )
        line = self.process.stdout.readline()
        assert line.startswith("danube ready"), (line, (self.home / "broker.log").read_text()[-3000:])

    def kill(self):
        self.process.kill()
        self.process.wait()
        self.process.stdout.close()

    def lose_machine(self):
        self.kill()
        shutil.rmtree(self.home / "data")

    def run(self, *arguments, text=None):
        done = subprocess.run([DANUBE, *arguments], input=text, capture_output=True, text=True, timeout=PATIENCE)
        assert done.returncode == 0, (arguments, done.stdout[-2000:], done.stderr[-2000:])
        return done.stdout

    def ctl(self, *arguments):
        return self.run("ctl", "--endpoint", self.addresses[0], *arguments)

    def publish(self, lines):
        return self.run("produce", "-s", self.addresses[0], "-t", TOPIC, text="".join(f"{line}\n" for line in lines))

    def consume(self, start, *flags):
        text = self.run("consume", "-s", self.addresses[0], "-t", TOPIC, "--from", start, *flags, "--output", "jsonl")
        return [json.loads(line) for line in text.splitlines()]

    def messages(self, at_least):
        """Waits for that many messages, however slowly they come, and then briefly for any others."""
        found = self.consume("earliest", "--count", str(at_least), "--timeout", "60")
        found += self.consume(f"offset:{found[-1]['offset'] + 1}", "--timeout", "2")
        return [message["payload"] for message in found]

    def restored_messages(self, at_least):
        """Like `messages`, but waits for no late ones: a standalone broker has restored its whole log when it is ready."""
        found = self.consume("earliest", "--count", str(at_least), "--timeout", "60")
        rest = self.ctl("topics", "peek", TOPIC, "--from", f"offset:{found[-1]['offset'] + 1}", "--output", "json")
        return [message["payload"] for message in found + json.loads(rest)]


class AnS3ServerHasTheLog(unittest.TestCase):
    def setUp(self):
        folder = tempfile.TemporaryDirectory()
        self.addCleanup(folder.cleanup)
        self.home = pathlib.Path(folder.name)
        for part in ("server", "broker"):
            (self.home / part).mkdir()
        self.server = Server(self.home / "server")
        self.addCleanup(lambda: self.server.kill())
        self.broker = Broker(self.home / "broker")
        self.addCleanup(lambda: self.broker.kill())
        options = [word for option in self.server.options for word in ("--option", option)]
        self.broker.ctl("cluster", "storage", "object-store", "--backend", "s3", "--root", "logs/danube", *options)

    def restore(self):
        options = [word for option in self.server.options for word in ("--store-option", option)]
        self.broker.start("--restore-from", "s3://logs/danube", "--restore-owner", "ended", *options)

    def test_it_outlives_broker_and_server(self):
        self.broker.ctl("topics", "create", TOPIC, "--intent", "audit_log", "--persistence", "tier")
        wanted = []
        for life in range(LIVES):
            lines = [f"{life}/{number}" for number in range(200)]
            self.broker.publish(lines)
            wanted += lines
            if life % 2:
                # It has acknowledged what it had, so that is there when it comes back.
                self.server.kill()
                self.server.start()
            self.broker.lose_machine()
            self.restore()
            self.assertEqual(self.broker.restored_messages(len(wanted)), wanted)
        standing = json.loads(self.broker.ctl("cluster", "storage", "status", "--output", "json"))
        self.assertEqual((standing["mode"], standing["place"]), ("object_store", "s3://logs/danube"))


if __name__ == "__main__":
    unittest.main()
