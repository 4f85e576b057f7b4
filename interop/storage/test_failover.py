"""Three brokers with a real S3 server and a real Valkey server: the topic of one that is killed goes on with all that was
acknowledged, without its disk."""

import concurrent.futures
import json
import os
import pathlib
import tempfile
import unittest

import test_s3
import test_valkey
from test_s3 import TOPIC, Broker


class TopicsFailOver(unittest.TestCase):
    def setUp(self):
        folder = tempfile.TemporaryDirectory()
        self.addCleanup(folder.cleanup)
        self.home = pathlib.Path(folder.name)
        hosts = [f"127.254.{os.getpid() % 250}.{at}" for at in (1, 2, 3)]
        # Small files, so that there are sealed ones for the server to copy.
        (self.home / "danube.yml").write_text("storage: {journal_file_bytes: 262144}")
        self.flags = ("--config-file", self.home / "danube.yml", "--seed-nodes", ",".join(f"{host}:7650" for host in hosts))
        with concurrent.futures.ThreadPoolExecutor(3) as threads:
            self.brokers = dict(threads.map(self.broker, hosts))

    def broker(self, host):
        (self.home / host).mkdir()
        broker = Broker(self.home / host, *self.flags, host=host)
        self.addCleanup(broker.kill)
        return json.loads(broker.ctl("cluster", "status", "-o", "json"))["consensus"]["self_node_id"], broker

    def test_from_the_store_and_from_the_write_buffer(self):
        (self.home / "server").mkdir()
        store = test_s3.Server(self.home / "server")
        self.addCleanup(store.kill)
        buffer = test_valkey.Server(self.home)
        self.addCleanup(buffer.kill)
        asked = next(iter(self.brokers.values()))
        options = [word for option in store.options for word in ("--option", option)]
        asked.ctl("cluster", "storage", "object-store", "--backend", "s3", "--root", "logs/danube", *options)
        asked.ctl("cluster", "write-buffer", "enable", "--endpoints", f"redis://127.0.0.1:{buffer.port}",
                  "--wait-replicas", "0", "--on-wait-timeout", "fail")
        asked.ctl("topics", "create", TOPIC, "--intent", "audit_log")
        self.assertIn("Persistence: wal_buffered", asked.ctl("topics", "describe", TOPIC))
        wanted = []
        for life, level in enumerate(2 * ["tier", "wal_buffered"]):
            asked.ctl("topics", "configure", TOPIC, "--persistence", level)
            owner = self.brokers[int(json.loads(asked.ctl("topics", "list", "-o", "json"))[0]["broker_id"])]
            asked = next(broker for broker in self.brokers.values() if broker is not owner)
            for part in range(10):
                wanted += [f"{life}/{part}/{number}".ljust(8_000, ".") for number in range(20)]
                asked.publish(wanted[-20:])
            owner.kill()
            self.assertTrue(asked.messages(len(wanted)) == wanted, level)
            owner.start(*self.flags)
        self.assertIn("adopted sealed segments of the failed broker", "".join(log.read_text() for log in self.home.glob("*/broker.log")))


if __name__ == "__main__":
    unittest.main()
