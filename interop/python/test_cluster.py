"""Three brokers, and a client that knows one of them: the one that has no topics."""

import asyncio
import os
import re
import tempfile

import grpc
from danube import SubType

import test_messages
import test_secured
from harness import Broker, BrokerTestCase, numbered, texts, within


class Cluster:
    """Three brokers, of which the first one only hands on what it is asked."""

    @classmethod
    async def start(cls, *arguments):
        cluster = cls()
        hosts = [f"127.{1 + os.getpid() % 250}.{1 + os.urandom(1)[0] % 250}.{n}" for n in (1, 2, 3)]
        cluster.raft_addr = f"{hosts[0]}:7650"
        seeds = ",".join(f"{host}:7650" for host in hosts)
        starting = [
            Broker.start("--raft-addr", f"{host}:7650", "--seed-nodes", seeds, *arguments)
            for host in hosts
        ]
        started = await asyncio.gather(*starting, return_exceptions=True)
        cluster.brokers = [broker for broker in started if isinstance(broker, Broker)]
        if len(cluster.brokers) < len(started):
            await cluster.close()
            raise next(error for error in started if not isinstance(error, Broker))
        gateway = cluster.brokers[0]
        gateway.node = cluster.node_of(gateway, await cluster.ctl("brokers", "list"))
        await cluster.ctl("brokers", "unload", "--broker-id", gateway.node)
        return cluster

    @staticmethod
    def node_of(broker, listed):
        return next(line.split()[0] for line in listed.splitlines() if broker.url in line)

    async def ctl(self, *arguments):
        """What `danube ctl` says at the first broker."""
        gateway = self.brokers[0]
        made = os.path.join(gateway.home, "data", "tls")
        shown = ("--ca", f"{made}/ca.pem", "--token-file", f"{made}/bootstrap_admin.token")
        process = await asyncio.create_subprocess_exec(
            os.environ["DANUBE_BIN"], "ctl", *arguments, "--endpoint", gateway.admin_url,
            *(shown if gateway.admin_url.startswith("https") else ()),
            stdout=asyncio.subprocess.PIPE, stderr=asyncio.subprocess.PIPE,
        )
        out, err = await within("danube ctl", process.communicate())
        if process.returncode != 0:
            raise AssertionError(f"{arguments}: {err.decode()}")
        return out.decode()

    async def owner(self, topic):
        """The broker that serves a topic."""
        node = re.search(r"Broker ID: (\d+)", await self.ctl("topics", "describe", topic)).group(1)
        listed = await self.ctl("brokers", "list")
        return next(it for it in self.brokers if self.node_of(it, listed) == node)

    async def close(self):
        for broker in self.brokers:
            await broker.close()


class ClusterTestCase(BrokerTestCase):
    async def asyncSetUp(self):
        # Debug mode, which the base class turns on, records a stack trace for every callback.
        asyncio.get_running_loop().set_debug(False)
        await self.set_up_cluster()
        self.broker = self.cluster.brokers[0]
        self.client = await self.new_client()

    async def set_up_cluster(self):
        self.cluster = await Cluster.start()
        self.addAsyncCleanup(self.cluster.close)

    def urls(self):
        return [broker.url for broker in self.cluster.brokers]


class SharedClusterTestCase(ClusterTestCase):
    """The tests of a class share a cluster, and each has a topic of its own."""

    @classmethod
    def setUpClass(cls):
        # A child process belongs to the loop that started it, and a test's loop ends with the test.
        runner = cls.enterClassContext(asyncio.Runner())
        cls.cluster = runner.run(Cluster.start())
        cls.addClassCleanup(lambda: runner.run(cls.cluster.close()))

    async def set_up_cluster(self):
        self.topic = f"/default/{self._testMethodName}"


def through_a_gateway(case):
    """The same tests, at a broker that serves none of the topics."""
    return type(f"{case.__name__}ThroughAGateway", (SharedClusterTestCase, case), {})


for _case in list(vars(test_messages).values()):
    if isinstance(_case, type) and issubclass(_case, BrokerTestCase) and _case is not BrokerTestCase:
        _same = through_a_gateway(_case)
        globals()[_same.__name__] = _same
# Under these names, unittest would run two of the classes a second time.
del _case, _same


class Secured(test_secured.Secured):
    """Each broker makes its certificate of what all of them share, and hands on the client's own token."""

    async def asyncSetUp(self):
        config = tempfile.NamedTemporaryFile("w", suffix=".yml")
        self.addCleanup(config.close)
        config.write(f"cluster_secret: {os.urandom(24).hex()}\n")
        config.flush()
        cluster = await Cluster.start("--auth-mode", "auto-tls", "--config-file", config.name)
        self.addAsyncCleanup(cluster.close)
        self.cluster, self.broker = cluster, cluster.brokers[0]
        self.client = await self.new_client()

    async def test_attack_a_stranger_has_no_word_in_the_catalog(self):
        with open(self.made("ca.pem"), "rb") as file:
            trusted = grpc.ssl_channel_credentials(file.read())
        methods = ("Take", "TakeMany", "Adopt", "Publish", "Load", "Inspect")
        at = {"Ask": self.cluster.raft_addr, **dict.fromkeys(methods, self.broker.url.split("://")[1])}
        for method, address in at.items():
            async with grpc.aio.secure_channel(address, trusted) as channel:
                call = channel.unary_unary(f"/danube.peer.v1.Peer/{method}")
                with self.assertRaises(grpc.aio.AioRpcError) as refused:
                    await within("an answer", call(b""))
            self.assertEqual(refused.exception.code(), grpc.StatusCode.UNAUTHENTICATED)


class Owners(ClusterTestCase):
    async def test_a_client_stays_with_the_address_that_it_has_dialled(self):
        await self.producer(reliable=True)
        behind_a_balancer = [("grpc.default_authority", "balancer.example:443")]
        async with grpc.aio.insecure_channel(self.broker.url.split("://")[1], behind_a_balancer) as channel:
            lookup = channel.unary_unary("/danube.Discovery/TopicLookup")
            answer = await within("a lookup", lookup(bytes([0x12, len(self.topic)]) + self.topic.encode()))
        self.assertIn(b"http://balancer.example:443", answer)
        self.assertNotIn(self.broker.url.encode(), answer)

    async def test_an_owner_that_is_killed_and_comes_back_is_not_missed(self):
        producer = await self.producer(reliable=True)
        inbox = await self.open(kind=SubType.EXCLUSIVE)
        await self.send_all(producer, numbered("a", 5))
        before = texts(await inbox.take_many(5))
        owner = await self.cluster.owner(self.topic)
        self.assertIsNot(owner, self.broker)
        await owner.kill()
        # No exception: the calls wait at the gateway.
        sending = asyncio.create_task(self.send_all(producer, numbered("b", 5)))
        await owner.restart()
        await within("what was sent meanwhile", sending)
        after = set()
        while len(after) < 5:
            after.add((await inbox.take()).payload.decode())
        self.assertEqual((before, after), (numbered("a", 5), set(numbered("b", 5))))

    async def test_owners_are_killed_one_after_the_other_and_no_call_fails(self):
        shared = os.path.join(self.broker.home, "shared")
        os.mkdir(shared)
        await self.cluster.ctl("cluster", "storage", "shared-fs", "--root", shared)
        await self.cluster.ctl("topics", "create", self.topic, "--intent", "task_queue", "--persistence", "tier")
        await self.kill_owners_in_turn()

    async def test_owners_of_a_replicated_queue_are_killed_and_no_call_fails(self):
        await self.cluster.ctl("topics", "create", self.topic, "--intent", "task_queue")
        await self.kill_owners_in_turn()

    async def kill_owners_in_turn(self):
        # With the client's own patience, and no more.
        producer = self.client.new_producer().with_topic(self.topic).with_name("p").build()
        await within("the producer", producer.create())
        self.addAsyncCleanup(producer.close)
        inbox = await self.open(kind=SubType.SHARED)
        sent, received = set(), set()

        async def send_and_receive(prefix):
            sent.update(numbered(prefix, 5))
            await self.send_all(producer, numbered(prefix, 5))
            while received != sent:
                received.add((await inbox.take()).payload.decode())

        await send_and_receive("first")
        for kill in range(int(os.environ.get("KILLS", 4))):
            owner = await self.cluster.owner(self.topic)
            await asyncio.gather(send_and_receive(f"during {kill}"), owner.kill())
            await send_and_receive(f"after {kill}")
            await owner.restart()

    async def test_a_topic_that_keeps_messages_moves_while_it_is_used(self):
        producer = await self.producer(reliable=True)
        inbox = await self.open(kind=SubType.EXCLUSIVE)
        sent, received = [], []

        async def send():
            while len(sent) < 400 or not moved.done():
                sent.append(f"{len(sent):06}")
                await self.send(producer, sent[-1])
            sent.append("end")
            await self.send(producer, "end")

        async def move():
            for _ in range(3):
                owner = await self.cluster.owner(self.topic)
                node = self.cluster.node_of(owner, await self.cluster.ctl("brokers", "list"))
                told = await self.cluster.ctl("brokers", "unload", "--broker-id", node)
                self.assertIsNot(owner, await self.cluster.owner(self.topic), told)
                await self.cluster.ctl("brokers", "activate", "--broker-id", node)

        moved = asyncio.create_task(move())
        sending = asyncio.create_task(send())
        while "end" not in received or len(set(received)) < len(sent):
            received.append((await inbox.take()).payload.decode())
        await sending
        await moved
        self.assertEqual(sorted(set(received)), sent)
        # What the consumer had, and had not acknowledged yet, comes again: up to 64 messages at a time, and not all.
        self.assertLess(len(received) - len(sent), len(sent))

    async def test_a_broker_that_takes_topics_again_gets_its_share(self):
        for at in range(6):
            await self.cluster.ctl("topics", "create", f"/default/t{at}", "--intent", "task_queue")
        node = self.cluster.node_of(self.broker, await self.cluster.ctl("brokers", "list"))
        await self.cluster.ctl("brokers", "activate", "--broker-id", node)
        self.assertIn("would move", await self.cluster.ctl("brokers", "rebalance", "--dry-run"))
        self.assertIn("started moving 4 topics", await self.cluster.ctl("brokers", "rebalance"))

        async def until_it_has_them():
            while not re.search(rf"{node} +4\b", await self.cluster.ctl("brokers", "balance")):
                await asyncio.sleep(0.05)

        await within("topics with their dead letters", until_it_has_them())
        self.assertIn("no move", await self.cluster.ctl("brokers", "rebalance"))

    async def test_a_realtime_topic_goes_on_without_its_owner(self):
        producer = await self.producer(reliable=False)
        inbox = await self.open(kind=SubType.SHARED)
        await self.send(producer, "first")
        self.assertEqual((await inbox.take()).payload, b"first")
        owner = await self.cluster.owner(self.topic)
        await owner.kill()

        async def until_it_comes():
            while inbox.queue.empty():
                await self.send(producer, "later")
                await asyncio.sleep(0.05)

        await within("another broker serves the topic", until_it_comes())
        self.assertEqual((await inbox.take()).payload, b"later")
        self.assertIsNot(await self.cluster.owner(self.topic), owner)
