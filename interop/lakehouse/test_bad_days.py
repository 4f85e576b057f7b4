"""What an operator may do to a table or a broker between two exports."""

import shutil

from brokers import Broker
from harness import LakeCase


class BadDays(LakeCase):
    def backlog(self) -> int:
        return sum(each["backlog"] for each in self.broker.ctl_json("topics", "describe", self.topic)["subscriptions"])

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
            self.broker.ctl_json("topics", "delete", self.topic)
        self.assertCountEqual(map(int, self.table().scan().to_arrow()["payload"].to_pylist()), range(4))

    def lose_exported_messages(self, *names: str) -> None:
        """Exports four messages of each topic to its own table, and restores the broker to the first two."""
        broker = self.broker = self.enterContext(Broker())
        self.new_namespace()
        topics = [self.create_topic(name=name) for name in names]
        for topic in topics:
            broker.produce(topic, [0, 1])
        broker.stop()
        shutil.copytree(broker.data, broker.home / "backup")
        broker.start()
        for topic in topics:
            broker.produce(topic, [2, 3])
        self.published = 4
        self.export(topics=[self.entry(name, name) for name in names])
        broker.stop()
        shutil.rmtree(broker.data)
        (broker.home / "backup").rename(broker.data)
        broker.start()

    def payloads(self, table: str = "events") -> list[int]:
        return sorted(map(int, self.table(table).scan().to_arrow()["payload"].to_pylist()))

    def test_a_jump_of_offsets_hides_no_restore_and_a_lost_tail_stops_nothing(self) -> None:
        self.lose_exported_messages("events", "tail")
        broker, topics = self.broker, [self.topic, f"/{self.namespace}/tail"]
        self.publish(1)
        # A restore from shared storage makes the offsets jump.
        (shared := broker.home / "shared").mkdir()
        broker.ctl_json("cluster", "storage", "shared-fs", "--root", shared)
        for topic in topics:
            broker.ctl_json("topics", "configure", topic, "--persistence", "wal_shipped")
        broker.stop()
        broker.start()
        broker.produce(self.create_topic("--persistence", "tier", name="uploaded"), [0])
        broker.kill()
        shutil.rmtree(broker.data)
        broker.start("--restore-from", shared.as_uri(), "--restore-owner", "ended")
        [key] = [key for key in self.table().properties if key.startswith("danube.next.")]
        both = self.exporter(topics=[self.entry(), self.entry("tail", "tail")])
        # The jump comes with the next publish. Until then, both logs end before their tables.
        both.start().wait_until(lambda: all(f"topic `{topic}`" in both.output() for topic in topics))
        for topic in topics:
            broker.produce(topic, [5])
        both.wait_until(lambda: both.metric("commits_total"))
        both.stop()
        self.assertIn(f"not fully exported: {self.namespace}.events\n", both.start("--once").finish(1))
        both.start().wait_until(lambda: key in both.output())
        self.assertEqual([self.payloads(), self.payloads("tail")], [[0, 1, 2, 3], [0, 1, 2, 3, 5]])
        self.table().transaction().set_properties({key: "2"}).commit_transaction()
        both.wait_until(lambda: both.metric("rows_total") == 2)
        self.assertEqual(self.payloads(), list(range(6)))

    def test_a_restored_broker_is_refused_until_the_offset_is_set(self) -> None:
        self.lose_exported_messages("events")
        [key] = [key for key in self.table().properties if key.startswith("danube.next.")]
        for count in (1, 3):
            self.publish(count)
            self.assertIn(key, self.exporter().start("--once").finish(1))
        self.table().transaction().set_properties({key: "2"}).commit_transaction()
        self.export()
        self.assertCountEqual(map(int, self.table().scan().to_arrow()["payload"].to_pylist()), range(8))

    def test_the_slower_of_two_tables_keeps_its_messages(self) -> None:
        self.create_topic()
        self.publish(3)
        slow = self.entry(table="slow") | {"compaction": {"max_flush_interval_seconds": 3600}}
        exporter = self.exporter(topics=[self.entry(), slow]).start()
        exporter.wait_until(lambda: exporter.metric("manifests") and exporter.metric("buffered_bytes"))
        exporter.wait_until(lambda: self.backlog() == 3)
        exporter.stop()
        self.assertEqual(self.backlog(), 0)
