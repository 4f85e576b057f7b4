"""An export from three brokers, of which one is killed."""

from brokers import Broker
from harness import LakeCase


class Cluster(LakeCase):
    def test_it_outlasts_the_broker_that_it_reads_from(self) -> None:
        victim, self.broker, _ = self.enterContext(Broker.cluster())
        self.new_namespace()
        self.create_topic("--partitions", 6)
        victim.wait_until(lambda: self.broker.ctl_json("cluster", "status")["health"] == "healthy")
        exporter = self.exporter(broker={"address": victim.grpc}).start()
        self.publish_to_each()
        exporter.wait_until(self.is_exported)
        self.publish_to_each()
        victim.kill()
        self.publish_to_each()
        exporter.wait_until(lambda: exporter.metric("rows_total") >= self.published and exporter.metric("lag") == 0)
        self.assertEqual(exporter.metric("removed_offsets_total"), 0)
        exporter.stop()
        self.assertNotIn("restored", exporter.output())
        exporter = self.exporter(broker={"address": f"{victim.grpc},{self.broker.grpc}"})
        exporter.start("--once").finish()
        self.assert_exactly_once()
        self.assertTrue(self.table().scan(f"offset >= {2**32}").to_arrow(), "no partition failed over")
        subscriptions = self.broker.ctl_json("topics", "describe", self.topic)["subscriptions"]
        self.assertEqual([each["backlog"] for each in subscriptions], [0] * 6)

    def publish_to_each(self) -> None:
        for partition in range(6):
            self.publish(20, f"{self.topic}-part-{partition}")
