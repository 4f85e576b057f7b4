"""Each message is in the table exactly once, whatever happens around a commit.

DANUBE_TEST_ROUNDS sets the number of rounds (by default, each fault once), and DANUBE_TEST_SEED their order and timing.
"""

import os
import random
import signal
import time

import pyarrow
from harness import LakeCase
from proxy import Proxy

COMMIT, UPLOAD = b"add-snapshot", b".parquet"


class Faults(LakeCase):
    def test_rounds(self) -> None:
        seed = int(os.environ.get("DANUBE_TEST_SEED", random.randrange(2**32)))
        self.random = random.Random(seed)
        self.rest, self.s3 = (self.enterContext(Proxy(target)) for target in (self.warehouse.catalog, self.warehouse.s3))
        faults = [name for name in dir(self) if name.startswith("fault_")]
        needs_table = True
        for number in range(int(os.environ.get("DANUBE_TEST_ROUNDS", len(faults)))):
            if (at := number % len(faults)) == 0:
                self.random.shuffle(faults)
            # A new table keeps the scans short, and keeps one failure from causing the next.
            if at == 0 or needs_table:
                self.new_namespace()
                self.create_topic("--partitions", 3)
                self.first, self.second = self.exporter({"uri": self.rest.url, "s3.endpoint": self.s3.url}), self.exporter()
                self.foreign_rows = 0
            needs_table = True
            with self.subTest(faults[at], round=number, seed=seed):
                self.publish_some()
                getattr(self, faults[at])()
                self.assert_exactly_once()
                self.assertEqual(self.table().scan().count(), self.published + self.foreign_rows)
                needs_table = False

    def publish_some(self) -> None:
        self.publish(self.random.randint(1, 200))

    def fault_kill_at_any_time(self) -> None:
        for _ in range(3):
            self.first.start("--once")
            time.sleep(self.random.uniform(0, 0.4))
            self.first.kill()
            self.publish_some()
        self.first.start("--once").finish()

    def fault_kill_after_the_commit(self) -> None:
        with self.rest.holding(COMMIT, self.first) as commit:
            self.assertEqual(commit.forward()[0], 200)
            self.first.kill()
        self.publish_some()
        self.first.start("--once").finish()

    def fault_the_commit_of_a_killed_exporter_arrives_late(self) -> None:
        with self.rest.holding(COMMIT, self.first) as commit:
            self.first.kill()
            self.publish_some()
            with self.s3.holding(UPLOAD, self.first) as upload:
                self.assertEqual(commit.forward()[0], 200)
                upload.relay()
        self.first.finish()

    def fault_the_answer_is_lost(self) -> None:
        with self.rest.holding(COMMIT, self.first) as commit:
            self.assertEqual(commit.forward()[0], 200)
        self.first.finish()

    def fault_a_gateway_times_out_and_commits_later(self) -> None:
        with self.rest.holding(COMMIT, self.first) as commit:
            self.rest.wanted = COMMIT
            commit.fail(504)
            self.first.wait_until(self.rest.held.full)
            self.assertEqual(commit.forward()[0], 200)
            retry = self.rest.held.get()
            retry.relay()
            retry.released.set()
        self.first.finish()

    def fault_a_gateway_repeats_the_commit_and_reports_the_conflict(self) -> None:
        with self.rest.holding(COMMIT, self.first) as commit:
            self.assertEqual(commit.forward()[0], 200)
            commit.relay()
        self.first.finish()

    def fault_a_paused_exporter_wakes_after_its_replacement(self) -> None:
        with self.s3.holding(UPLOAD, self.first) as upload:
            self.first.process.send_signal(signal.SIGSTOP)
            upload.relay()
        self.publish_some()
        self.second.start("--once").finish()
        self.first.process.send_signal(signal.SIGCONT)
        self.first.finish()

    def fault_another_exporter_overtakes_the_commit(self) -> None:
        with self.rest.holding(COMMIT, self.first) as commit:
            self.second.start("--once").finish()
            commit.relay()
        self.first.finish()

    def fault_two_exporters_run_together(self) -> None:
        both = [self.first.start(), self.second.start()]
        for _ in range(4):
            time.sleep(self.random.uniform(0, 0.6))
            self.publish_some()
        self.first.wait_until(self.is_exported)
        for exporter in both:
            exporter.stop()

    def fault_a_foreign_writer_appends(self) -> None:
        with self.rest.holding(COMMIT, self.first) as commit:
            table = self.table()
            row = {"topic": "foreign", "offset": 0, "producer_name": "", "publish_time": 0}
            table.append(pyarrow.Table.from_pylist([row], table.schema().as_arrow()))
            self.foreign_rows += 1
            commit.relay()
        self.first.finish()

    def fault_a_foreign_writer_compacts(self) -> None:
        self.first.start("--once").finish()
        self.publish_some()
        with self.rest.holding(COMMIT, self.first) as commit:
            table = self.table()
            table.overwrite(table.scan().to_arrow())
            commit.relay()
        self.first.finish()
