"""Broker, S3 server and write buffer are killed at random moments under load, the broker's disk is wiped, another one goes on
with the bucket; in the end a judge holds what there is against what each level has promised.

DANUBE_TEST_ROUNDS says how many rounds there are, DANUBE_TEST_SEED which; the seed is printed.
"""

import concurrent.futures
import contextlib
import json
import os
import pathlib
import random
import shutil
import signal
import subprocess
import tempfile
import threading
import time
import unittest

import grpc
from danube.proto import DanubeApi_pb2 as api
from danube.proto import DanubeApi_pb2_grpc as stubs

import test_s3
import test_valkey
from history import Answered, History
from test_s3 import DANUBE, PATIENCE, Broker, wait

ROUNDS = int(os.environ.get("DANUBE_TEST_ROUNDS", 40))
# Each level, and the seconds that a lost machine may cost by its own word.
LEVELS = {"tier": None, "wal_buffered": None, "wal_shipped": 5}
PRODUCERS = ("p0", "p1")


def payload(name, number):
    return f"{name}/{number}/".ljust(20 + number * 37 % 900, "x")


def parse(text):
    name, number, _ = text.split("/")
    assert payload(name, int(number)) == text, f"nobody has published {text}"
    return name, int(number)


class Clients:
    """Producers and a consumer for each of some levels, for one life of a broker. They go on whatever they are told."""

    def __init__(self, broker, histories, round):
        self.channel, self.round = grpc.insecure_channel(broker.addresses[0]), round
        self.ended, self.refusals = threading.Event(), []
        self.threads = concurrent.futures.ThreadPoolExecutor(16)
        self.running = []
        for level, history in histories.items():
            work = [(self.consume, ())] + [(self.publish, (name,)) for name in PRODUCERS]
            self.running += [self.threads.submit(self.keep, it, f"/default/{level}", history, *more) for it, more in work]

    def keep(self, work, *arguments):
        while not self.ended.is_set():
            try:
                work(*arguments)
            except grpc.RpcError as error:
                self.refusals.append((arguments[0], error.code()))
                self.ended.wait(0.02)

    def call(self, method, request):
        asked = time.monotonic()
        method(request)
        return Answered(self.round, asked, time.monotonic())

    def publish(self, topic, history, name):
        stub = stubs.ProducerServiceStub(self.channel)
        made = stub.CreateProducer(api.ProducerRequest(producer_name=name, topic_name=topic, dispatch_strategy=1))
        message_id = api.MsgID(producer_id=made.producer_id, topic_name=topic)
        # Paced, so that the consumer is at the tail, where the machine's loss meets it.
        while not self.ended.wait(0.005):
            number = history.tried[name]
            history.tried[name] += 1
            message = api.StreamMessage(msg_id=message_id, payload=payload(name, number).encode(), producer_name=name)
            history.published[name, number] = self.call(stub.SendMessage, message)

    def consume(self, topic, history):
        stub = stubs.ConsumerServiceStub(self.channel)
        joined = stub.Subscribe(api.ConsumerRequest(topic_name=topic, consumer_name="c", subscription="workers"))
        stream = stub.ReceiveMessages(api.ReceiveRequest(consumer_id=joined.consumer_id))
        try:
            for message in stream:
                delivery = [self.round, message.msg_id.topic_offset, parse(message.payload.decode()), None]
                history.delivered.append(delivery)
                ack = api.AckRequest(request_id=message.request_id, msg_id=message.msg_id, subscription_name="workers")
                delivery[3] = self.call(stub.Ack, ack)
        finally:
            stream.cancel()

    def end(self):
        """Once their broker is gone."""
        self.ended.set()
        for running in self.running:
            running.result(PATIENCE)
        self.threads.shutdown()
        self.channel.close()


class BadDays(unittest.TestCase):
    def setUp(self):
        folder = tempfile.TemporaryDirectory()
        self.addCleanup(folder.cleanup)
        self.home = pathlib.Path(folder.name)
        for part in ("server", "broker"):
            (self.home / part).mkdir()
        self.store = test_s3.Server(self.home / "server")
        self.addCleanup(self.store.kill)
        self.buffers = [test_valkey.Server(self.home, "--repl-diskless-sync-delay", "0") for _ in range(2)]
        for buffer in self.buffers:
            self.addCleanup(buffer.kill)
        self.pair_buffers()
        # Small files, so that some are sealed and compacted between the losses.
        (self.home / "danube.yml").write_text("storage: {journal_file_bytes: 262144}")
        self.flags = ("--config-file", self.home / "danube.yml")
        self.broker = Broker(self.home / "broker", *self.flags)
        self.addCleanup(self.broker.kill)
        options = [word for option in self.store.options for word in ("--option", option)]
        self.broker.ctl("cluster", "storage", "object-store", "--backend", "s3", "--root", "logs/danube", *options)
        endpoints = [word for it in self.buffers for word in ("--endpoints", f"redis://127.0.0.1:{it.port}")]
        self.broker.ctl("cluster", "write-buffer", "enable", *endpoints, "--profile", "ha", "--wait-timeout-ms", "2000")
        for level in LEVELS:
            self.broker.ctl("topics", "create", f"/default/{level}", "--intent", "audit_log", "--persistence", level)
            self.broker.ctl("topics", "create-subscription", f"/default/{level}", "-s", "workers")
        self.wait_until_shipped()
        self.histories = {level: History(seconds) for level, seconds in LEVELS.items()}

    def wait_until_shipped(self):
        def is_shipped():
            behind = json.loads(self.broker.ctl("cluster", "storage", "status", "-o", "json"))["behind_ms"]
            return behind is not None and behind < 1000 * (time.monotonic() - begun)

        begun = time.monotonic()
        wait("the store to have all", is_shipped)

    def pair_buffers(self):
        """The first is the primary, the other its replica."""
        primary, replica = self.buffers
        primary.ask("REPLICAOF NO ONE")
        replica.ask(f"REPLICAOF 127.0.0.1 {primary.port}")
        wait("the replica", lambda: b"master_link_status:up" in replica.ask("INFO replication"))

    def mend(self):
        """What was killed comes back, as an operator would see to."""
        if self.store.process.poll() is not None:
            self.store.start()
        if self.buffers[0].process.poll() is not None:
            self.buffers.reverse()
        if self.buffers[1].process.poll() is not None:
            self.buffers[1].start()
            self.pair_buffers()

    def restore(self, chance):
        options = [word for option in self.store.options for word in ("--store-option", option)]
        flags = (*self.flags, "--restore-from", "s3://logs/danube", "--restore-owner", "ended", *options)
        if chance.random() < 0.2:
            # The machine that restores is lost as well, before or after it is done.
            anywhere = ("--broker-addr", "127.0.0.1:0", "--http-addr", "127.0.0.1:0")
            command = [DANUBE, "start", "--data-dir", self.home / "interim", *anywhere, *flags]
            with contextlib.suppress(subprocess.TimeoutExpired):
                ended = subprocess.run(command, capture_output=True, text=True, timeout=chance.uniform(0, 0.8))
                self.fail(f"a restore has ended by itself: {ended.stderr}")
            shutil.rmtree(self.home / "interim", ignore_errors=True)
        self.broker.start(*flags)

    def live(self, round, chance):
        """One life of a broker."""
        # A topic of `tier` has all shipped at once, and would hide what the others lose.
        levels = chance.sample(list(LEVELS), chance.choice([1, 1, 2, 3]))
        victims = [it for it, odds in ((self.store, 0.2), (chance.choice(self.buffers), 0.35)) if chance.random() < odds]
        chance.shuffle(victims)
        clients = Clients(self.broker, {level: self.histories[level] for level in levels}, round)
        try:
            for victim in victims:
                time.sleep(chance.uniform(0, 1))
                victim.kill()
            if victims and chance.random() < 0.5:
                self.mend()
            time.sleep(chance.uniform(0, 1.5))
        finally:
            self.broker.kill()
            clients.end()
        print(f"round {round}: {' '.join(levels)}, {len(victims)} servers killed", flush=True)

    def outage(self, round):
        """One life of a broker whose store is silent until `wal_shipped` has said no."""
        self.store.process.send_signal(signal.SIGSTOP)
        history = self.histories["wal_shipped"]
        clients = Clients(self.broker, {"wal_shipped": history}, round)
        try:
            wait("a refusal", lambda: ("/default/wal_shipped", grpc.StatusCode.RESOURCE_EXHAUSTED) in clients.refusals)
        finally:
            self.store.kill()
            self.broker.kill()
            clients.end()

    def read(self, level, *flags):
        text = self.broker.run("consume", "-s", self.broker.addresses[0], "-t", f"/default/{level}", *flags,
                               "--timeout", "3", "--output", "jsonl")
        return [(line["offset"], parse(line["payload"])) for line in map(json.loads, text.splitlines())]

    def read_log(self, level):
        """Reads the whole topic. The broker confirms the end, because a silence may also be a stall."""
        log = []

        def read_on():
            log.extend(self.read(level, "--from", start()))
            return not json.loads(self.broker.ctl("topics", "peek", f"/default/{level}", "--from", start(), "-o", "json"))

        def start():
            return f"offset:{log[-1][0] + 1}" if log else "earliest"

        wait("the end of the log", read_on)
        return log

    def read_backlog(self, level):
        """Consumes until the subscription has no backlog, and returns the offsets."""
        offsets = []

        def read_on():
            offsets.extend(offset for offset, _ in self.read(level, "-m", "workers", "-n", "c"))
            (workers,) = json.loads(self.broker.ctl("topics", "describe", f"/default/{level}", "-o", "json"))["subscriptions"]
            return workers["backlog"] == 0

        wait("an empty backlog", read_on)
        return offsets

    def test_each_level_keeps_its_word(self):
        seed = int(os.environ.get("DANUBE_TEST_SEED", random.getrandbits(32)))
        print(f"moments from DANUBE_TEST_SEED={seed}", flush=True)
        chance, wiped = random.Random(seed), []
        for round in range(ROUNDS):
            if round % 20 in (5, 15):
                self.outage(round)
            else:
                self.live(round, chance)
            # Now and then it starts again with its disk, and whatever was killed is still away.
            wiped.append(round % 10 != 4)
            if wiped[-1]:
                shutil.rmtree(self.broker.home / "data")
                self.mend()
                self.restore(chance)
            else:
                if round % 20 == 14:
                    self.store.process.send_signal(signal.SIGSTOP)
                self.broker.start(*self.flags)
        self.mend()
        for level, history in self.histories.items():
            log = self.read_log(level)
            rest = self.read_backlog(level)
            print(f"{level}: {len(history.published)} acknowledged, {len(history.lost(log))} of them lost", flush=True)
            with self.subTest(level):
                self.assertEqual(list(history.judge(log, rest, wiped))[:10], [])
                self.assertTrue(log and any(ack for *_, ack in history.delivered), "it was served")


class TheJudge(unittest.TestCase):
    def verdict(self, log, rest=(), may_lose=None, wiped=True):
        history = History(may_lose)
        history.tried["p"] = 3
        history.published = {("p", number): Answered(0, at, at) for number, at in enumerate([0, 4, 8])}
        history.delivered = [(0, 0, ("p", 0), Answered(0, 1, 1)), (0, 1, ("p", 1), None)]
        return " ".join(history.judge([(offset, ("p", number)) for offset, number in log], rest, [wiped]))

    def test_it_finds_what_was_planted(self):
        whole = [(0, 0), (1, 1), (2, 2)]
        self.assertEqual(self.verdict(whole, [2]), "")
        self.assertEqual(self.verdict(whole[:1], may_lose=5), "")
        self.assertIn("is lost", self.verdict(whole[:2]))
        self.assertIn("is lost", self.verdict([], may_lose=5))
        self.assertIn("is lost", self.verdict(whole[:2], may_lose=5, wiped=False))
        self.assertIn("twice", self.verdict(whole + [(3, 2)], [2, 3]))
        self.assertIn("and is ('p', 2) too", self.verdict([(0, 0), (1, 2)], may_lose=5))
        self.assertIn("came again", self.verdict(whole, [0, 2], may_lose=5))
        self.assertIn("never came", self.verdict(whole))


if __name__ == "__main__":
    unittest.main()
