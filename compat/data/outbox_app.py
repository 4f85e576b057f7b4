"""Records `outbox.sql`: an outbox table with a row in each state, whose relay has died. Its argument is the broker's URL."""

import json
import subprocess
import sys
from contextlib import closing
from pathlib import Path

import psycopg
from brokers import Process, wait_until
from danube_tasks import SyncClient, outbox
from postgres import Postgres

KEEP_ROWS = """
CREATE FUNCTION refuse() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN RAISE 'the row must stay'; END $$;
CREATE TRIGGER keep BEFORE DELETE ON danube_outbox FOR EACH ROW EXECUTE FUNCTION refuse();
"""


def record(database: str, broker: str) -> dict[str, str]:
    """Fills the table, and returns the ticket of each task."""
    tickets = {}
    with psycopg.connect(database, autocommit=True) as connection, SyncClient(broker) as client:
        connection.execute(outbox.SCHEMA)
        # A tracked row stays until a day after its task is due.
        tickets["relayed"] = outbox.submit(connection, "mails", "relayed", track=True, at="2100-01-01T00:00:00Z")
        tickets["refused"] = outbox.submit(connection, "/shop/mails", "refused")
        unfinished = "SELECT id FROM danube_outbox WHERE task IS NULL AND error IS NULL"
        with outbox.Relay(database, client):
            wait_until(lambda: not connection.execute(unfinished).fetchall())

        # This relay publishes its batch, and is killed before it can delete the row.
        connection.execute(KEEP_ROWS)
        tickets["claimed"] = outbox.submit(connection, "mails", "claimed")
        with closing(Process()) as relay:
            command = [sys.executable, "-m", "danube_tasks", "outbox", "relay", "--database", database, "--url", broker]
            relay.spawn(command, {"PYTHONPATH": ":".join(sys.path)})
            relay.wait_until(lambda: "the row must stay" in relay.output())
        connection.execute("DROP FUNCTION refuse CASCADE")

        tickets["waiting"] = outbox.submit(connection, "mails", "waiting", key="ann", priority="high", track=True)
        tickets["named"] = outbox.submit(connection, "orders", "named", task_name="order-42", track=True)
    return tickets


if __name__ == "__main__":
    with Postgres() as server:
        url = server.url(server.create_database())
        Path("tickets.json").write_text(json.dumps(record(url, sys.argv[1])))
        subprocess.run([server.programs / "pg_dump", "--no-owner", "--inserts", "--file", "outbox.sql", url], check=True)
