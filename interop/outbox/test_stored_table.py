"""The relay continues with the table and the broker that a release has left. `compat/data/outbox_app.py` wrote them."""

import json
import subprocess
import sys
from contextlib import closing
from pathlib import Path

from brokers import TIMEOUT_S, Broker
from danube_tasks import outbox
from relay_case import RelayCase

ARCHIVES = Path(__file__).parents[2] / "compat/data"


class StoredTable(RelayCase):
    def restore(self, release: str) -> dict[str, str]:
        """Replaces the table and the broker with those of the release, and returns the tickets."""
        self.broker = self.enterContext(closing(Broker()))
        subprocess.run(["tar", "-xzf", ARCHIVES / release / "outbox.tar.gz", "-C", self.broker.home], check=True)
        self.broker.start()
        lines = (self.broker.home / "outbox.sql").read_text().splitlines()
        self.sql("DROP TABLE danube_outbox")
        # A line that begins with a backslash is a command for `psql`.
        self.sql("\n".join(line for line in lines if not line.startswith("\\")))
        return json.loads((self.broker.home / "tickets.json").read_text())

    def test_each_row_of_e7afb8c6_is_stored_once(self) -> None:
        self.relay_each_row(self.restore("e7afb8c6"))

    def test_each_row_of_e5eacec0_is_stored_once(self) -> None:
        self.relay_each_row_and_a_named_task("e5eacec0")

    def test_each_row_of_aa9f8e8f_is_stored_once(self) -> None:
        self.relay_each_row_and_a_named_task("aa9f8e8f")

    def relay_each_row_and_a_named_task(self, release: str) -> None:
        self.relay_each_row(self.restore(release))
        (named,) = self.broker.messages("/default/orders")
        self.assertEqual(named.attributes["x-original-task-name"], "order-42")

    def relay_each_row(self, tickets: dict[str, str]) -> None:
        self.assertEqual(self.values("/default/mails"), ["relayed", "claimed"])
        self.assertEqual(self.count("producer IS NOT NULL AND task IS NULL AND error IS NULL"), 1)
        connection = self.enterContext(self.connect(autocommit=True))
        tickets["new"] = outbox.submit(connection, "mails", "new")
        self.expire_claims()
        self.relay()
        self.drained()

        names = ["relayed", "claimed", "waiting", "new"]
        self.assertEqual(self.values("/default/mails"), names)
        messages = self.broker.messages("/default/mails")
        self.assertEqual([message.attributes["outbox-id"] for message in messages], [tickets[name] for name in names])
        self.assertEqual((messages[2].key, messages[2].attributes["x-danube-priority"]), ("ann", "high"))
        self.assertEqual(outbox.task_id(connection, tickets["relayed"]), "/default/mails@0")
        self.assertEqual(outbox.task_id(connection, tickets["waiting"]), f"/default/mails@{messages[2].fields['offset']}")

        self.assertEqual(len(self.errors()), 1)
        self.broker.ctl("namespaces", "create", "shop")
        retry = [sys.executable, "-m", "danube_tasks", "outbox", "retry", "--database", self.url, tickets["refused"]]
        subprocess.run(retry, check=True, capture_output=True, timeout=TIMEOUT_S)
        self.drained()
        self.assertEqual(self.values("/shop/mails"), ["refused"])
