"""MQTT devices under load, while the link, the processes and the disk fail.

DANUBE_TEST_ROUNDS is the number of faults; by default each occurs once. DANUBE_TEST_SEED repeats their order.
"""

import contextlib
import os
import random
import signal
import subprocess
import tempfile
import threading
import time
import unittest
from concurrent.futures import ThreadPoolExecutor
from http.client import HTTPConnection
from pathlib import Path
from typing import Self

from brokers import Broker, wait_until
from harness import V3, V5, Device, Edge
from uplink import SMALL_FILES, TOPIC, UplinkCase, drain, enforce_integers, numbered, publish, wait_for_error

ROUNDS = int(os.environ.get("DANUBE_TEST_ROUNDS", "0"))
SEED = os.environ.get("DANUBE_TEST_SEED") or str(random.randrange(1 << 32))


class Load:
    """Four devices that publish distinct integers, and now and then a word. They never repeat a message."""

    def __init__(self, edge: Edge) -> None:
        self.edge, self.stopped = edge, threading.Event()
        self.acknowledged: list[bytes] = []
        #: Bounds the messages that a slow round adds.
        self.limit = 0

    def run(self, index: int) -> None:
        number = (index + 1) * 10**9
        while not self.stopped.wait(0.1):
            device = Device(self.edge, (V3, V5)[index % 2], f"device-{index}")
            with contextlib.suppress(OSError), contextlib.closing(device):
                is_connected = device.connect() == ("connack", 0)
                while is_connected and not self.stopped.wait(0.01 if len(self.acknowledged) < self.limit else 0.5):
                    burst = [b"%d" % each if each % 97 else b"x%d" % each for each in range(number, number + 10)]
                    number += len(burst)
                    count = device.publish_all(f"hall/{index}", burst, qos=1 + index // 2)
                    self.acknowledged += burst[:count]
                    is_connected = count == len(burst)

    def advance(self, count: int) -> None:
        """Returns after `count` more acks, with the devices at full speed."""
        goal = len(self.acknowledged) + count
        self.limit = goal + 200
        wait_until(lambda: len(self.acknowledged) >= goal)

    def __enter__(self) -> Self:
        self.threads = ThreadPoolExecutor(4)
        self.results = self.threads.map(self.run, range(4))
        return self

    def __exit__(self, *_: object) -> None:
        self.stopped.set()
        self.threads.shutdown()
        list(self.results)


def check(case: unittest.TestCase, load: Load, cluster: Broker) -> None:
    """Checks E1 and E2: the cluster and the dead letters divide the edge's log between them, in its order."""
    drain(load.edge)
    local = load.edge.payloads(TOPIC)
    case.assertEqual(set(load.acknowledged) - set(local), set())
    arrived, valid = cluster.payloads(TOPIC), [each for each in local if not each.startswith(b"x")]
    case.assertTrue(arrived == valid, f"{len(arrived)} arrived, {len(set(arrived))} distinct, of {len(valid)}")
    case.assertEqual(load.edge.payloads(f"{TOPIC}-dlq"), [each for each in local if each.startswith(b"x")])
    case.assertEqual(load.edge.metric("danube_edge_dropped_total"), 0)


class SmallDisk:
    """A tmpfs in a mount namespace, which a command enters with `wrapper`."""

    def __init__(self, megabytes: int) -> None:
        self.folder = tempfile.TemporaryDirectory(prefix="danube-disk-")
        script = f'mount -t tmpfs -o size={megabytes}m tmpfs "$0" && echo mounted && exec cat'
        command = ["unshare", "--user", "--map-root-user", "--mount", "sh", "-c", script, self.folder.name]
        self.holder = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        assert self.holder.stdout and self.holder.stdout.readline() == b"mounted\n", "cannot mount a tmpfs"
        self.wrapper = ["nsenter", "--user", "--mount", "--preserve-credentials", "-t", str(self.holder.pid)]
        self.filler = Path(f"/proc/{self.holder.pid}/root{self.folder.name}/filler")

    def fill(self) -> None:
        with contextlib.suppress(OSError), self.filler.open("ab", buffering=0) as file:
            while True:
                file.write(bytes(1 << 20))

    def close(self) -> None:
        self.holder.communicate()
        self.folder.cleanup()


class Faults(UplinkCase):
    def start_edge_on_small_disk(self) -> None:
        self.disk = self.enterContext(contextlib.closing(SmallDisk(32 + ROUNDS)))
        flags = ["--wal-dir", f"{self.disk.folder.name}/wal"]
        self.edge = self.enterContext(Edge(self.proxy.url, *flags, config=SMALL_FILES, wrapper=self.disk.wrapper))

    def exhaust_disk(self) -> list[bytes]:
        """Publishes until the edge refuses even small messages. Returns the acknowledged ones."""
        accepted = []
        for size in (100_000, 10_000, 500):
            with Device(self.edge, client_id="filler") as device:
                while True:
                    self.disk.fill()
                    payload = b"%d" % time.monotonic_ns()
                    if device.publish("t", payload.ljust(size)) != ("ack", 0):
                        break
                    accepted.append(payload.ljust(size))
        return accepted

    def cut_link(self) -> None:
        self.proxy.cut()
        self.load.advance(200)

    def swallow_link(self) -> None:
        self.proxy.swallow("up", "down")
        wait_for_error(self.edge, "does not answer pings")
        # Spares the test the timeout of the next attempt.
        self.proxy.cut()

    def lose_acks(self) -> None:
        self.proxy.swallow("down")
        self.load.advance(200)
        self.proxy.cut()

    def kill_edge(self) -> None:
        self.edge.restart()

    def kill_cluster(self) -> None:
        self.cluster.restart()

    def kill_both(self) -> None:
        self.cluster.kill()
        self.edge.restart()
        self.cluster.start()

    def fill_disk(self) -> None:
        self.load.acknowledged.extend(self.exhaust_disk())
        self.disk.filler.unlink()

    def test_acknowledged_messages_arrive_once_and_in_order(self) -> None:
        enforce_integers(self.cluster)
        self.start_edge_on_small_disk()
        faults = [self.cut_link, self.swallow_link, self.lose_acks, self.fill_disk]
        faults += [self.kill_edge, self.kill_cluster, self.kill_both]
        chance = random.Random(SEED)
        with self.subTest(DANUBE_TEST_SEED=SEED):
            with Load(self.edge) as self.load:
                for fault in chance.choices(faults, k=ROUNDS) or chance.sample(faults, len(faults)):
                    wait_for_progress(self.edge)
                    self.load.advance(chance.randrange(100, 400))
                    fault()
                    self.proxy.heal()
            check(self, self.load, self.cluster)

    def test_a_full_disk_does_not_stop_draining_even_after_a_crash(self) -> None:
        self.proxy.cut()
        self.start_edge_on_small_disk()
        accepted = self.exhaust_disk()
        self.edge.kill()
        # A broker needs a few free blocks to start.
        os.truncate(self.disk.filler, self.disk.filler.stat().st_size - (32 << 10))
        self.edge.start()
        self.disk.fill()
        self.proxy.heal()
        self.assert_forwarded(self.edge, accepted)

    def test_a_slow_link_is_not_taken_for_dead(self) -> None:
        # The large message outlasts the edge's usual timeout, and in a long run the broker's ping timeout too.
        self.proxy.bytes_per_second = 5_000 if ROUNDS else 20_000
        edge, payloads = self.start_edge(), [b"0".ljust(180_000), *numbered(1, 50)]
        publish(edge, payloads)
        self.assert_forwarded(edge, payloads)
        self.assertEqual(self.proxy.connections, 1)

    def crowd_the_topic(self) -> None:
        edge = self.start_edge()
        publish(edge, numbered(0, 9))
        drain(edge)
        self.proxy.swallow("down")
        publish(edge, [b"9"])
        wait_until(lambda: len(self.cluster.payloads(TOPIC)) == 10)
        self.proxy.cut()
        self.cluster.ctl("topics", "configure", TOPIC, "--wal-sync-mode", "os_cache_flush")

        def publish_as(producers: range) -> None:
            with contextlib.closing(HTTPConnection(self.cluster.http)) as http:
                for name in producers:
                    http.request("POST", f"/v1/topics{TOPIC}:publish", b"", {"Danube-Producer": name, "Danube-Sequence": 1})
                    self.assertNotIn(b"error", http.getresponse().read())

        with ThreadPoolExecutor(4) as threads:
            list(threads.map(publish_as, (range(first, 10_000, 4) for first in range(4))))
        producer = self.cluster.ctl_json("topics", "peek", TOPIC)[0]["producer_name"]
        self.cluster.ctl("topics", "purge", TOPIC, "--yes")
        self.cluster.restart()
        self.proxy.heal()
        publish(edge, numbered(10, 20))
        self.assert_forwarded(edge, numbered(10, 20))
        self.assertEqual(self.cluster.messages(TOPIC)[0].fields["producer_name"], producer)

    def grow_the_backlog(self) -> None:
        self.proxy.cut()
        edge, resident = self.enterContext(Edge(self.proxy.url)), []
        for _ in range(6):
            publish(edge, numbered(0, 500, 200_000))
            resident.append(edge.metric("process_resident_memory_bytes"))
        self.proxy.heal()
        while edge.status()["backlog"] and len(resident) < 1_000:
            resident.append(edge.metric("process_resident_memory_bytes"))
        drain(edge)
        # The first 200 MB fill the log's cache.
        self.assertLess(max(resident), max(resident[:2]) + 100e6)

    # 600 MB of messages and 10,000 producers take too long for a quick run.
    if ROUNDS:
        test_memory_does_not_grow_with_the_backlog = grow_the_backlog
        test_a_lost_ack_repeats_nothing_after_10_000_other_producers = crowd_the_topic


def wait_for_progress(edge: Edge) -> None:
    before = edge.metric("danube_edge_forwarded_total")
    wait_until(lambda: edge.metric("danube_edge_forwarded_total") > before)


class Cluster(unittest.TestCase):
    def setUp(self) -> None:
        config = {"mqtt": {"topic_mappings": [{"mqtt_pattern": "#", "danube_topic": TOPIC}]}}
        brokers = self.enterContext(Broker.cluster(mqtt=True, config=config, secured=True))
        self.by_id = {int(each.ctl_json("cluster", "status")["consensus"]["self_node_id"]): each for each in brokers}
        brokers[0].ctl("namespaces", "create", "plant")

    def owner(self, asked: Broker) -> Broker:
        return next(self.by_id[int(row["broker_id"])] for row in asked.ctl_json("topics", "list") if row["topic"] == TOPIC)

    def test_each_member_takes_mqtt_messages_wherever_the_topic_is(self) -> None:
        first, *_ = brokers = list(self.by_id.values())
        token, sent = first.grant("device", "Produce", "topic", TOPIC), []
        wait_until(lambda: all("device" in each.ctl("security", "bindings", "list") for each in brokers))
        compact = first.ctl("security", "tokens", "issue", "--subject", "device", "--compact")
        devices = [self.enterContext(Device(each, V3, token=token if each is first else compact)) for each in brokers]

        def publish_at_each(*invalid: bytes) -> None:
            for device in devices:
                sent.extend(numbered(len(sent), len(sent) + 100))
                self.assertEqual(device.publish_all("hall/1", [*invalid, *sent[-100:]]), len(invalid) + 100)

        publish_at_each()
        before = self.owner(first)
        before.ctl("topics", "unload", TOPIC)
        publish_at_each()
        wait_until(lambda: self.owner(first) is not before)
        enforce_integers(self.owner(first))
        publish_at_each(b"word")
        self.assertEqual(first.payloads(TOPIC), sent)
        self.assertEqual(first.payloads(f"{TOPIC}-dlq"), [b"word"] * 3)

    def test_a_secured_cluster_moves_the_topic_and_loses_its_owner(self) -> None:
        first, *_ = brokers = list(self.by_id.values())
        # Only this level acknowledges a tail that a failover loses, and that the edge must send again.
        first.ctl("topics", "create", TOPIC, "--intent", "event_stream", "--persistence", "wal_shipped")
        enforce_integers(first)
        keys = {"token": first.grant("plant", "Replicate", "namespace", "plant"), "ca_file": str(first.ca)}
        victim = self.owner(first)
        others = [each for each in brokers if each is not victim]
        edge = self.enterContext(Edge(victim.url, config={"edge": keys}))
        wait_until(lambda: first.ctl_json("cluster", "status")["health"] == "healthy")
        with Load(edge) as load:
            wait_for_progress(edge)
            load.advance(300)
            # Gives the owner an acknowledged tail that no replica has.
            for each in others:
                each.process.send_signal(signal.SIGSTOP)
            load.advance(600)
            victim.kill()
            for each in others:
                each.process.send_signal(signal.SIGCONT)
            wait_until(lambda: edge.status()["last_error"])
            wait_for_progress(edge)
            victim.start()
            wait_until(lambda: victim.ctl_json("cluster", "status")["health"] == "healthy")
            load.advance(100)
            successor = self.owner(victim)
            successor.ctl("topics", "unload", TOPIC)
            wait_until(lambda: self.owner(victim) is not successor)
            load.advance(100)
        check(self, load, victim)
