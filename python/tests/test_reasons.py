"""The reason codes of refusals."""

import asyncio
import json
import pickle
import subprocess
import unittest
from collections.abc import Awaitable
from unittest import mock

from danube_tasks import DanubeError, Refused
from danube_tasks._session import Session
from danube_tasks._transport.proxy import Doubtful, believed
from danube_tasks._transport.reasons import refusal_of
from danube_tasks._wire import BrokerFrame
from danube_tasks.outbox._checks import check_task
from danube_tasks.outbox._progress import printable
from danube_tasks.outbox._sender import _answer_of
from danube_tasks.outbox._submit import _task_of
from support import JOBS, PATIENCE_S, Case, soon

TOO_LARGE = "message of `500` bytes on topic `/default/jobs` is larger than its max_message_size of 400 bytes"
MANY_ATTRIBUTES = {str(number): "" for number in range(10_001)}


class WithBroker(Case):
    async def connect(self) -> None:
        await super().connect()
        await self.broker.ctl("topics", "create", JOBS, "--intent", "task_queue")
        await self.broker.ctl("topics", "configure", JOBS, "--limit", "max_message_size=400")

    async def reason(self, call: Awaitable[object]) -> str | None:
        with self.assertRaises(Refused) as raised:
            await soon(call)
        return raised.exception.reason

    async def test_a_refusal_has_its_code(self) -> None:
        client = self.client
        self.assertEqual(await self.reason(client.submit("jobs", bytes(500))), "message_too_large")
        self.assertEqual(await self.reason(client.submit("jobs", bytes(500), task_name="a")), "message_too_large")
        self.assertEqual(await self.reason(client.submit("jobs", bytes(4 << 20))), "message_too_large")
        self.assertEqual(await self.reason(client.submit("wide", attributes=MANY_ATTRIBUTES)), "too_many_attributes")
        await self.enterAsyncContext(client.subscribe("events", "only", type="exclusive"))
        refused = [
            await self.reason(client.steps("missing@0")),
            await self.reason(client.publish("/missing/events", 1)),
            await self.reason(self.enterAsyncContext(client.subscribe("events", "only", type="shared"))),
        ]
        self.assertEqual(refused, ["other"] * 3)

    async def test_the_command_line_ends_with_the_code_in_json(self) -> None:
        with self.assertRaises(DanubeError) as raised:
            await self.broker.ctl("topics", "describe", "missing", "-o", "json")
        self.assertNotIn('{"error"', str(raised.exception))
        for arguments, kind, reason in (
            (["ctl", "topics", "create", "/missing/events"], "not_found", "other"),
            (["produce", "--topic", JOBS, "--reliable", "--message", "x" * 500], "invalid", "message_too_large"),
        ):
            with self.subTest(arguments[0]):
                command = [self.broker._program, *arguments, "-o", "json", "--endpoint", self.broker.url]
                ran = subprocess.run(command, env=self.broker._environment, capture_output=True, text=True, timeout=PATIENCE_S)
                self.assertEqual((ran.returncode, ran.stdout), (1, ""), ran.stderr)
                last_line = ran.stderr.splitlines()[-1]
                self.assertRegex(last_line, r"^\{", ran.stderr)
                self.assertEqual(json.loads(last_line), {"error": {"kind": kind, "message": mock.ANY, "reason": reason}})


class WithoutBroker(unittest.IsolatedAsyncioTestCase):
    def test_only_the_code_gives_the_reason(self) -> None:
        self.assertEqual(refusal_of("reworded", "message_too_large").reason, "message_too_large")
        self.assertEqual(refusal_of(TOO_LARGE, "other").reason, "other")
        self.assertIsNone(refusal_of(TOO_LARGE, "").reason)

    def test_a_code_survives_a_proxy_and_pickling(self) -> None:
        refusal = pickle.loads(pickle.dumps(believed(Doubtful("no", reason="saved_state_full"))))
        self.assertEqual((type(refusal), refusal.args, refusal.reason), (Refused, ("no",), "saved_state_full"))
        self.assertIsNone(Refused("no").reason)

    async def test_the_codes_of_a_frame_belong_to_its_failed_settlements(self) -> None:
        session = Session("", mock.Mock())
        answers = {number: asyncio.Future() for number in (1, 3)}
        session.settling.update(answers)
        settled = [{"id": 1}, {"id": 2, "failure": "a"}, {"id": 3, "failure": "b"}]
        session._take(BrokerFrame(settled=settled, settle_reason_codes=["other", "journal_behind"]))
        self.assertEqual(dict(session.failure_codes), {answers[3]: "journal_behind"})

    def test_the_checks_of_the_outbox_have_codes(self) -> None:
        for size, attributes, reason in ((4 << 20, {}, "message_too_large"), (0, MANY_ATTRIBUTES, "too_many_attributes")):
            with self.assertRaises(Refused) as raised:
                check_task(JOBS, bytes(size), attributes)
            self.assertEqual(raised.exception.reason, reason)

    def test_a_refused_row_of_the_outbox_keeps_its_code(self) -> None:
        for text, code, reason in (
            ("reworded " * 200, "message_too_large", "message_too_large"),
            (TOO_LARGE, "", None),
            ("denied [reason: message_too_large]", "other", "other"),
            ("denied", "other", None),
        ):
            result = mock.Mock(HasField=lambda _: False, code=3, error=text, reason_code=code)
            with self.assertRaises(Refused) as raised:
                _task_of("ticket", (None, printable(_answer_of(result, None).error)))
            self.assertEqual(raised.exception.reason, reason)
