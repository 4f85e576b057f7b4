"""`danube-tasks outbox` and `worker --outbox`."""

import io
import json
import os
import sys
from contextlib import redirect_stderr, redirect_stdout
from unittest import mock

import support
from brokers import Process, free_address, wait_until
from danube_tasks import _cli, outbox
from danube_tasks.outbox import _command_call
from danube_tasks.outbox._postgres import PostgresStore
from postgres import PgBouncer
from relay_case import RelayCase

TASKS = """
from danube_tasks import worker

@worker({topic!r})
def handle(ctx):
    print("handled", ctx.data, flush=True)
"""


class Commands(RelayCase):
    def command(self, *arguments: str, code: int = 0) -> str:
        output = io.StringIO()
        with mock.patch.object(sys, "argv", ["danube-tasks", *arguments]), redirect_stdout(output), redirect_stderr(output):
            self.assertEqual(_cli.main(), code, output.getvalue())
        return output.getvalue()

    def start(self, *arguments: str) -> Process:
        process = self.enterContext(Process(own_group=True))
        (process.home / "tasks.py").write_text(TASKS.format(topic=self.topic))
        environment = {**os.environ, "DANUBE_OUTBOX_DATABASE": self.url, "DANUBE_SERVICE_ADDR": self.broker.url}
        process.spawn([sys.executable, "-m", "danube_tasks", *arguments], environment)
        return process

    def test_status_is_a_probe_and_retry_queues_refused_rows_again(self) -> None:
        self.assertEqual(self.command("outbox", "schema"), outbox.SCHEMA)
        # An application's migration may run twice.
        self.sql(outbox.SCHEMA)
        status = ("outbox", "status", "--database", self.url.replace("postgresql:", "postgresql+psycopg:"))
        self.assertIn("oldest   -", self.command(*status, "--max-age", "1s"))
        self.insert([0], created_at="2001-01-01")
        self.insert([1, 2], "short")
        self.insert([3], "other\x1b")
        self.assertIn("check that a relay runs", self.command(*status, "--max-age", "1d", code=1))

        relay = self.start("outbox", "relay")
        self.drained()
        relay.stop()
        self.sql("UPDATE danube_outbox SET created_at = now() - interval '1 hour'")
        self.assertIn("cause of the refusals", self.command(*status, "--max-age", "1m", code=1))
        text = self.command(*status, "--max-age", "1d")
        self.assertRegex(text, r"refused  3\n  2 for short: .*full name.*\n  1 for other\\x1b: ")
        shown = json.loads(self.command(*status, "--json"))
        self.assertEqual([shown[name] for name in ("waiting", "claimed", "refused")], [0, 0, 3])
        self.assertGreaterEqual(shown["oldest_s"], 3_600)

        retry = ("outbox", "retry", "--database", self.url)
        [(ticket,)] = self.sql("SELECT ticket::text FROM danube_outbox WHERE payload = '1'")
        self.assertEqual(self.command(*retry, ticket), "queued 1 refused row again\n")
        self.assertEqual(self.command(*retry, "--topic", "short"), "queued 1 refused row again\n")
        self.assertEqual(self.command(*retry), "queued 1 refused row again\n")
        self.sql("UPDATE danube_outbox SET topic = %s", self.topic)
        self.relay()
        self.drained()
        self.assertEqual(self.values(), [0, 1, 2, 3])

    def test_no_error_repeats_a_password(self) -> None:
        address = support.postgres().address
        for url, code in (
            (f"postgresql://ann:secret@{address}/postgres", 1),
            (f"postgresql://ann:secret@{free_address()}/postgres", 1),
            (f"postgresql://ann:secret%zz@{address}/postgres", 2),
            (f"postgresql://ann:a@secret@{address}/postgres", 2),
            (f"postgresql://ann:secret/a@{address}/postgres", 2),
            (f"mysql://ann:secret@{address}/postgres", 2),
        ):
            with self.subTest(url):
                self.assertRegex(output := self.command("outbox", "status", "--database", url, code=code), "^error: ")
                self.assertNotIn("secret", output)
        with mock.patch.dict(os.environ, DANUBE_OUTBOX_DATABASE=""):
            self.assertIn("DANUBE_OUTBOX_DATABASE", self.command("outbox", "status", code=2))

    def test_a_password_within_another_setting_is_refused_before_any_connection(self) -> None:
        server = support.postgres()
        own = f"host={server.host} port={server.port}"
        connect = self.enterContext(mock.patch("psycopg.connect", side_effect=ConnectionError))
        for text in (
            f"host={server.host};dbname=shop;password=hunter2",
            f"host={server.host},dbname=shop,pw=hunter2",
            f"host=ann:hunter2@{server.host}",
            f"{own} dbname=shop;Password=hunter2",
            f"{own} user='ann password=hunter2'",
            f"{own} sslmode=disable&pwd=hunter2",
            f"{own} dbname=postgresql://ann:hunter2@{server.address}/shop",
            f"{self.url};password=hunter2",
            f"{self.url}&password=hunter2",
        ):
            with self.subTest(text):
                self.assertIn("malformed", output := self.command("outbox", "status", "--database", text, code=2))
                self.assertNotIn("hunter2", output)
        connect.assert_not_called()
        self.command("outbox", "status", "--database", f"{own} password=a;pwd=b options='-c app.secret=c'", code=1)
        connect.assert_called_once()

    def test_a_command_does_not_wait_for_ever_for_a_frozen_database(self) -> None:
        self.enterContext(mock.patch.multiple(_command_call, _PROBE_INTERVAL_S=0.01, _PROBE_S=0.2))
        # It accepts connections by itself, so `connect_timeout` does not apply.
        with PgBouncer(support.postgres()) as pooler, support.postgres().paused():
            for action in ("status", "retry"):
                self.assertIn("has not answered for 0.2 s", self.command("outbox", action, "--database", pooler.url(), code=1))

    def test_a_slow_command_continues_while_the_database_answers(self) -> None:
        self.enterContext(mock.patch.object(_command_call, "_PROBE_INTERVAL_S", 0.01))
        probe = self.enterContext(mock.patch.object(_command_call, "_probe", wraps=_command_call._probe))

        def retry_slowly(*_: object) -> int:
            wait_until(lambda: probe.call_count > 2)
            return 7

        with mock.patch.object(PostgresStore, "retry", retry_slowly):
            self.assertIn("queued 7", self.command("outbox", "retry", "--database", self.url))

    def test_a_worker_runs_one_relay_with_child_processes_and_after_a_reload(self) -> None:
        worker = self.start("worker", "tasks", "--processes", "1", "--reload", "--outbox")
        # The watcher passes SIGTERM on to the worker, which is in a session of its own.
        self.addCleanup(worker.stop)
        self.insert([1])
        worker.wait_until(lambda: "handled 1" in worker.output() and "relaying the outbox" in worker.output())
        self.assertEqual(worker.output().count("relaying the outbox"), 1)
        with (worker.home / "tasks.py").open("a") as source:
            source.write("# changed\n")
        worker.wait_until(lambda: worker.output().count("relaying the outbox") == 2)
        self.insert([2])
        worker.wait_until(lambda: "handled 2" in worker.output())
