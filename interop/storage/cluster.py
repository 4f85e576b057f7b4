"""Three brokers on loopback addresses, and helpers for tests that start brokers."""

import concurrent.futures
import json
import pathlib
import shutil
import signal
import subprocess
import tempfile
import time
import unittest

from test_s3 import DANUBE, PATIENCE, TOPIC, Broker, free_ports, wait

ANY_PORTS = ("--broker-addr", "127.0.0.1:0", "--http-addr", "127.0.0.1:0")


def danube(*arguments, **options):
    return subprocess.run([DANUBE, *arguments], capture_output=True, text=True, timeout=PATIENCE, **options)


def ctl_json(broker, *arguments):
    return json.loads(broker.ctl(*arguments, "--output", "json"))


def storage_status(broker):
    return ctl_json(broker, "cluster", "storage", "status")


def wait_until_uploaded(broker):
    def is_uploaded():
        elapsed_ms = 1000 * (time.monotonic() - begun)
        behind = storage_status(broker)["behind_ms"]
        return behind is not None and behind < elapsed_ms

    begun = time.monotonic()
    wait("the upload", is_uploaded)


def take_snapshot(broker):
    """Copies the data directory of a running broker, as a volume snapshot does."""
    broker.process.send_signal(signal.SIGSTOP)
    subprocess.run(["cp", "-a", broker.home / "data", broker.home / "snapshot"], check=True)
    broker.process.send_signal(signal.SIGCONT)


def put_snapshot_back(broker):
    shutil.rmtree(broker.home / "data")
    (broker.home / "snapshot").rename(broker.home / "data")


class BrokerCase(unittest.TestCase):
    def setUp(self):
        self.home = pathlib.Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.config = self.home / "danube.yml"
        self.config.write_text("storage: {journal_file_bytes: 1048576}")

    def start_broker(self, *flags, environment=None):
        home = pathlib.Path(tempfile.mkdtemp(dir=self.home))
        broker = Broker(home, "--config-file", self.config, *flags, environment=environment)
        broker.flags = ("--config-file", self.config, *flags)
        self.addCleanup(broker.kill)
        return broker

    def start_cluster(self, environment=None):
        addresses = [f"127.0.0.1:{port}" for port in free_ports(3)]

        def start(address):
            broker = self.start_broker("--raft-addr", address, "--seed-nodes", ",".join(addresses), environment=environment)
            broker.id = ctl_json(broker, "cluster", "status")["consensus"]["self_node_id"]
            return broker

        with concurrent.futures.ThreadPoolExecutor(3) as threads:
            self.brokers = list(threads.map(start, addresses))
        return self.brokers[0]

    def owner_and_other(self):
        """Returns the owner of the topic, and another broker of the cluster."""
        topics = ctl_json(self.brokers[0], "topics", "list")
        owner_id = next(int(topic["broker_id"]) for topic in topics if topic["topic"] == TOPIC)
        owner, other, _ = sorted(self.brokers, key=lambda broker: broker.id != owner_id)
        return owner, other

    def wait_for_status(self, broker, text):
        wait(f"`{text}` in the cluster status", lambda: text in broker.ctl("cluster", "status"))

    def wait_until_healthy(self, broker):
        wait("a healthy cluster", lambda: ctl_json(broker, "cluster", "status")["health"] == "healthy")

    def assert_has(self, broker, acknowledged):
        """Compares without printing large payloads, after the topic has become available."""
        wait("the topic", lambda: danube("ctl", "--endpoint", broker.addresses[0], "topics", "peek", TOPIC).returncode == 0)
        found = broker.messages(len(acknowledged))
        self.assertTrue(found == acknowledged, f"{len(found)} of {len(acknowledged)} messages")
