"""What an operator may do to a table or a broker between two exports."""

import shutil

from harness import LakeCase
from servers import Broker


class BadDays(LakeCase):
    def backlog(self) -> int:
        return sum(each["backlog"] for each in self.broker.ctl("topics", "describe", self.topic)["subscriptions"])

    def test_a_table_that_is_rolled_back_or_dropped_is_filled_again(self) -> None:
        self.create_topic()
        for _ in range(3):
            self.publish(2)
            self.export()
        first = min(self.table().snapshots(), key=lambda snapshot: snapshot.sequence_number)
        self.table().manage_snapshots().rollback_to_snapshot(first.snapshot_id).commit()
        self.assertIn("rolled back", self.export())
        self.assert_exactly_once()
        exporter = self.exporter().start()
        self.publish(1)
        exporter.wait_until(lambda: exporter.metric("manifests"))
        self.catalog.drop_table((self.namespace, "events"))
        exporter.wait_until(self.is_exported)
        self.assert_exactly_once()

    def test_a_topic_made_anew_is_exported_from_its_start(self) -> None:
        exporter = self.exporter().start()
        for _ in range(2):
            self.create_topic()
            self.publish(2)
            exporter.wait_until(self.is_exported)
            self.broker.ctl("topics", "delete", self.topic)
        self.assertCountEqual(map(int, self.table().scan().to_arrow()["payload"].to_pylist()), range(4))

    def test_a_restored_broker_is_refused_until_the_offset_is_set(self) -> None:
        broker = self.broker = self.enterContext(Broker()).start()
        self.new_namespace()
        self.create_topic()
        self.publish(2)
        broker.stop()
        shutil.copytree(broker.home / "data", broker.home / "backup")
        broker.start()
        self.publish(2)
        self.export()
        broker.stop()
        shutil.rmtree(broker.home / "data")
        (broker.home / "backup").rename(broker.home / "data")
        broker.start()
        [key] = [key for key in self.table().properties if key.startswith("danube.next.")]
        for count in (1, 3):
            self.publish(count)
            self.assertIn(key, self.exporter().start("--once").finish(1))
        self.table().transaction().set_properties({key: "2"}).commit_transaction()
        self.export()
        self.assertCountEqual(map(int, self.table().scan().to_arrow()["payload"].to_pylist()), range(8))

    def test_the_slower_of_two_tables_holds_the_subscription(self) -> None:
        self.create_topic()
        self.publish(3)
        slow = self.entry(table="slow") | {"compaction": {"max_flush_interval_seconds": 3600}}
        exporter = self.exporter(topics=[self.entry(), slow]).start()
        exporter.wait_until(lambda: exporter.metric("manifests") and exporter.metric("buffered_bytes"))
        self.assertEqual(self.backlog(), 3)
        exporter.stop()
        self.assertEqual(self.backlog(), 0)
