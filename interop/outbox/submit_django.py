"""Checks `submit` and `task_id` on Django's connections. It is a program, because a process has only one set of settings."""

import asyncio
import sys
import unittest
from urllib.parse import urlsplit

import django
from danube_tasks import DanubeError, Refused, outbox
from danube_tasks.outbox import _wake
from django.conf import settings
from django.core.management import call_command
from django.db import connection, connections, transaction

url = urlsplit(sys.argv[1])
postgres = {"NAME": url.path[1:], "USER": url.username, "HOST": url.hostname, "PORT": url.port}
settings.configure(
    INSTALLED_APPS=["danube_tasks.django"],
    DATABASES={
        "default": {"ENGINE": "django.db.backends.postgresql", **postgres},
        "lite": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"},
    },
)
django.setup()

case = unittest.TestCase()
heard: list[bool] = []
_wake.listeners.add(lambda is_committed: heard.append(is_committed))

case.assertRaisesRegex(TypeError, r"connections\[alias\]", outbox.submit, connections, "jobs")
case.assertRaisesRegex(TypeError, "sync_to_async", asyncio.run, outbox.asubmit(connection, "jobs"))

for alias, given in (("default", connection), ("lite", connections["lite"])):
    case.assertRaisesRegex(DanubeError, "manage.py migrate", outbox.submit, given, "jobs")
    call_command("migrate", database=alias, verbosity=0)
    heard.clear()
    with transaction.atomic(alias):
        with transaction.atomic(alias):
            outbox.submit(given, "rolled-back")
            transaction.set_rollback(True, alias)
        case.assertRaises(Refused, outbox.submit, given, "jobs", key="\0")
        ticket = outbox.submit(given, "jobs", b"\0%s", track=True)
        case.assertEqual((outbox.task_id(given, ticket), heard), (None, []))
    case.assertEqual(heard, [True])

    transaction.set_autocommit(False, alias)
    outbox.submit(given.cursor(), "rolled-back")
    transaction.rollback(alias)
    transaction.set_autocommit(True, alias)
    case.assertEqual(heard, [True, False])

    with given.cursor() as cursor:
        cursor.execute("SELECT topic, payload FROM danube_outbox")
        case.assertEqual([(topic, bytes(payload)) for topic, payload in cursor.fetchall()], [("/default/jobs", b"\0%s")])
        cursor.execute("UPDATE danube_outbox SET task = '/default/jobs@7'")
    case.assertEqual(outbox.task_id(given, ticket), "/default/jobs@7")
