"""An export from three brokers, of which one is killed."""

from harness import LakeCase
from servers import Broker, free_port


class Cluster(LakeCase):
    def test_it_outlasts_the_broker_that_it_reads_from(self) -> None:
        peers = [f"127.0.0.1:{free_port()}" for _ in range(3)]
        victim, self.broker, _ = brokers = [self.enterContext(Broker()) for _ in peers]
        for broker, peer in zip(brokers, peers, strict=True):
            broker.launch("--raft-addr", peer, "--seed-nodes", ",".join(peers))
        victim.wait_until(lambda: all("danube ready" in broker.log() for broker in brokers))
        self.new_namespace()
        self.create_topic("--partitions", 6, "--persistence", "replicated")
        victim.wait_until(lambda: self.broker.ctl("cluster", "status")["health"] == "healthy")
        exporter = self.exporter(broker={"address": ",".join(broker.address for broker in brokers)}).start()
        self.publish_to_each()
        exporter.wait_until(self.is_exported)
        self.publish_to_each()
        victim.kill()
        self.publish_to_each()
        exporter.wait_until(lambda: exporter.metric("rows_total") >= self.published and exporter.metric("lag") == 0)
        self.assertEqual(exporter.metric("removed_offsets_total"), 0)
        exporter.stop()
        self.assertNotIn("restored", exporter.log())
        exporter.start("--once").finish()
        self.assert_exactly_once()
        self.assertTrue(self.table().scan(f"offset >= {2**32}").to_arrow(), "no partition failed over")
        subscriptions = self.broker.ctl("topics", "describe", self.topic)["subscriptions"]
        self.assertEqual([each["backlog"] for each in subscriptions], [0] * 6)

    def publish_to_each(self) -> None:
        for partition in range(6):
            self.publish(20, f"{self.topic}-part-{partition}")
