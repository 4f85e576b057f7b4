"""A real Valkey server with a replica is the write buffer: what it has outlives the broker's machine, also where the shared
store never got it.

The servers come from DANUBE_VALKEY, run on free ports of the loopback address, and are ended by their process ids.
"""

import json
import os
import pathlib
import shutil
import socket
import subprocess
import tempfile
import unittest

from test_s3 import DANUBE, Broker, free_ports, wait

VALKEY = os.environ["DANUBE_VALKEY"]
TOPIC = "/default/ledger"


class Server:
    """A Valkey server in memory."""

    def __init__(self, home, *flags):
        self.port, self.home, self.flags = free_ports(1)[0], home, flags
        self.start()

    def start(self):
        arguments = ["--port", str(self.port), "--bind", "127.0.0.1", "--save", "", "--dir", self.home, *self.flags]
        with open(self.home / f"valkey-{self.port}.log", "ab") as log:
            self.process = subprocess.Popen([VALKEY, *arguments], stdout=log, stderr=log)
        wait("a Valkey server", lambda: b"PONG" in self.ask("PING"))

    def ask(self, line):
        try:
            with socket.create_connection(("127.0.0.1", self.port), timeout=5) as connection:
                connection.sendall(line.encode() + b"\r\n")
                return connection.recv(65536)
        except OSError:
            return b""

    def kill(self):
        self.process.kill()
        self.process.wait()


class AWriteBufferHasWhatTheStoreLacks(unittest.TestCase):
    def setUp(self):
        folder = tempfile.TemporaryDirectory()
        self.addCleanup(folder.cleanup)
        self.home = pathlib.Path(folder.name)
        for part in ("shared", "broker"):
            (self.home / part).mkdir()
        self.primary = Server(self.home)
        self.addCleanup(lambda: self.primary.kill())
        self.replica = Server(self.home, "--replicaof", "127.0.0.1", str(self.primary.port))
        self.addCleanup(lambda: self.replica.kill())
        wait("the replica", lambda: b"state=online" in self.primary.ask("INFO replication"))
        self.broker = Broker(self.home / "broker")
        self.addCleanup(lambda: self.broker.kill())
        self.broker.ctl("cluster", "storage", "shared-fs", "--root", self.home / "shared")
        self.broker.ctl("cluster", "write-buffer", "enable", "--endpoints", self.url, "--profile", "ha")
        self.broker.ctl("topics", "create", TOPIC, "--intent", "audit_log", "--persistence", "wal_buffered")

    @property
    def url(self):
        return f"redis://127.0.0.1:{self.primary.port}"

    def restore(self, *flags):
        place = f"file://{self.home / 'shared'}"
        self.broker.start("--restore-from", place, "--restore-owner", "ended", *flags)

    def state(self):
        return json.loads(self.broker.ctl("cluster", "write-buffer", "status", "--output", "json"))

    def test_what_was_acknowledged_outlives_the_machine(self):
        wanted = []
        for life in range(6):
            lines = [f"{life}/{number}" for number in range(200)]
            self.broker.publish(lines)
            wanted += lines
            self.broker.lose_machine()
            self.restore()
            self.assertEqual(self.broker.restored_messages(len(wanted)), wanted)
        self.assertIn("survives the loss", self.broker.ctl("topics", "explain", TOPIC))

    def test_a_manifest_brings_a_buffer_that_answers_and_no_other(self):
        self.broker.ctl("cluster", "write-buffer", "disable")
        manifest = self.home / "buffer.yml"
        text = "write_buffer: {enabled: true, endpoints: ['%s'], profile: ha}\ntopics: [{name: %s, storage_mode: cloud_tiered}]"
        manifest.write_text(text % ("redis://127.0.0.1:1", TOPIC))
        apply = [DANUBE, "ctl", "--endpoint", self.broker.addresses[0], "apply", "-f", manifest]
        self.assertIn("write buffer is unreachable", subprocess.run(apply, capture_output=True, text=True, timeout=60).stderr)
        manifest.write_text(text % (self.url, TOPIC))
        self.broker.ctl("apply", "-f", manifest)
        self.assertIn("wal_buffered", self.broker.ctl("topics", "describe", TOPIC))
        self.broker.publish(["one"])
        self.broker.lose_machine()
        self.restore()
        self.assertEqual(self.broker.restored_messages(1), ["one"])

    def test_without_its_replica_nothing_is_taken_and_without_the_buffer_no_log_goes_on_unasked(self):
        self.broker.publish(["one"])
        self.replica.kill()
        refused = subprocess.run(
            [DANUBE, "produce", "-s", self.broker.addresses[0], "-t", TOPIC, "-m", "two"],
            capture_output=True, text=True, timeout=60,
        )
        self.assertNotEqual(refused.returncode, 0, refused.stdout)
        self.assertIn("0 of 1 replicas", refused.stderr + self.state()["why"])
        # Whoever can do without says so.
        self.broker.ctl("cluster", "write-buffer", "enable", "--profile", "dev")
        self.broker.publish(["three"])
        wait("the buffer", lambda: self.state()["why"] is None)
        self.primary.kill()
        self.broker.lose_machine()
        place = f"file://{self.home / 'shared'}"
        alone = subprocess.run(
            [DANUBE, "start", "--data-dir", self.home / "alone", "--broker-addr", "127.0.0.1:0", "--http-addr",
             "127.0.0.1:0", "--restore-from", place, "--restore-owner", "ended"],
            capture_output=True, text=True, timeout=60,
        )
        self.assertIn("--restore-buffer none", alone.stderr)
        shutil.rmtree(self.home / "alone")
        self.restore("--restore-buffer", "none")
        self.assertIn("one", self.broker.restored_messages(1))


if __name__ == "__main__":
    unittest.main()
