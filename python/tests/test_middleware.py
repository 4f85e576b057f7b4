"""The rules of middleware and log records that only Python has. The others are scenarios in `interop/workers`."""

import logging
import unittest
from dataclasses import dataclass

from danube_tasks import SyncClient, around_handler, around_submit, current_task, worker
from danube_tasks._workers.call import call_blocking_handler
from danube_tasks.testing import TestContext


def call(handler):
    return call_blocking_handler(worker("jobs")(handler), TestContext(attempt=3))


@dataclass(frozen=True)
class Frozen(Exception):
    pass


class Middleware(unittest.TestCase):
    def test_only_a_generator_is_accepted(self):
        async def asynchronous(ctx):
            yield

        for function in (asynchronous, lambda ctx: None):
            with self.assertRaisesRegex(TypeError, "plain `def` with one `yield`"):
                around_handler(function)

    def test_a_generator_yields_once_and_can_be_removed(self):
        for times, message in ((0, "ended without `yield`"), (2, "more than one `yield`")):

            def repeat(ctx, times=times):
                for _ in range(times):
                    yield

            registered = around_handler(repeat)
            self.addCleanup(registered.remove)
            with self.assertRaisesRegex(RuntimeError, f"repeat .*{message}"):
                call(lambda ctx: 1)
            registered.remove()
        self.assertEqual(call(lambda ctx: 1), 1)

    def test_any_error_passes_unchanged(self):
        self.addCleanup(around_handler(lambda ctx: (yield)).remove)
        for error in (StopIteration(), Frozen(), SystemExit()):

            def fail(ctx, error=error):
                raise error

            with self.assertRaises(type(error)):
                call(fail)

    def test_a_blocking_client_runs_the_middleware_before_it_connects(self):
        def refuse(submission):
            raise PermissionError(submission.method, submission.topic)
            yield

        self.addCleanup(around_submit(refuse).remove)
        with SyncClient("127.0.0.1:9") as client, self.assertRaises(PermissionError) as refused:
            client.request("jobs")
        self.assertEqual(refused.exception.args, ("request", "/default/jobs"))


class Records(unittest.TestCase):
    def test_extra_and_a_record_factory_keep_their_values(self):
        def factory(*arguments, **named):
            record = logging.LogRecord(*arguments, **named)
            record.task_attempt = "the factory's"
            return record

        def handler(ctx):
            logging.warning("plain")
            logging.setLogRecordFactory(factory)
            logging.warning("own", extra={"task_id": "mine"})

        self.addCleanup(logging.setLogRecordFactory, logging.getLogRecordFactory())
        with self.assertLogs() as logs:
            call(handler)
        found = [(record.task_id, record.task_attempt) for record in logs.records if record.name == "root"]
        self.assertEqual(found, [("/default/test@0", 3), ("mine", "the factory's")])
        self.assertIsNone(current_task())
