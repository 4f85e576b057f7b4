"""The approval of a tool call approves no other call, also if the model repeats its ids in a session."""

import json

from danube_tasks import workflow
from danube_tasks.pydantic_ai import DanubeDurability
from danube_tasks.testing import TestContext
from pydantic_ai import Agent, Tool
from pydantic_ai.capabilities import HandleDeferredToolCalls
from support import JOBS
from test_agent_workflows import AgentCase
from test_pydantic_ai import Script, call

COMPUTED = "a/1/approve refund/call_0"
DENIED = "No approval has arrived in time."


class Sessions(AgentCase):
    def setUp(self):
        self.ctx = TestContext(20)
        self.paid = []
        self.tokens = []

    def chat(self, *capabilities, **options):
        def refund(euros: int, reason: str = "goodwill") -> None:
            self.paid.append(euros)

        model = Script()
        tools = [Tool(refund, requires_approval=True)]
        agent = Agent(model, name="a", tools=tools, capabilities=[*capabilities, DanubeDurability(**options)])

        @workflow(JOBS)
        async def handler(ctx):
            model.rounds = [[call("refund", "call_0", euros=ctx.data)]]
            output = (await agent.run("go")).output
            return output if ctx.data > 20 else await ctx.continue_with(9000)

        return handler

    def test_the_question_has_the_tool_and_its_recorded_arguments(self):
        self.ctx.answer_question(f"{COMPUTED}/question", True, after="1d")
        self.ctx.run_sync(self.chat(approval_timeout="3d"), replay=True)
        (asked,) = [entry.value for entry in self.ctx.steps if entry.name == f"{COMPUTED}/question"]
        self.assertEqual(asked["question"], 'Call refund with {"euros": 20, "reason": "goodwill"}?')
        self.assertEqual([emitted["signal"] for emitted in self.ctx.output[f"{COMPUTED}/ask"]], [asked["signal"]])
        self.assertEqual(self.paid, [20])

    def test_a_new_call_does_not_take_the_computed_name(self):
        self.ctx = TestContext(9000, signals={COMPUTED: True})
        self.ctx.signal(COMPUTED, True, after="1d")
        self.assertEqual(self.ctx.run_sync(self.chat(approval_timeout="3d"), replay=True), f"go {DENIED}")
        self.assertEqual(self.paid, [])

    def test_a_successor_needs_an_answer_of_its_own(self):
        self.ctx.answer_question(f"{COMPUTED}/question", True)
        chat = self.chat(approval_timeout="3d")
        self.ctx.run_sync(chat)
        (asked,) = self.ctx.output[f"{COMPUTED}/ask"]
        self.ctx.successor.signal(asked["signal"], True, after="1d")
        self.assertEqual(self.ctx.successor.run_sync(chat), f"go {DENIED}")
        self.assertEqual(self.paid, [20])

    def load_announcing_computed_name(self, chat, has_question):
        """Loads the log of a waiting call that has emitted the computed name. Release 0.3.0 has recorded no question."""
        self.ctx = TestContext(20)
        self.ctx.run_sync(chat)
        entries = [entry for entry in self.ctx._store.entries if entry.tag in ("step", "timer")]
        entries = [entry for entry in entries if not entry.name.endswith("/2/model")]
        (announcement,) = [entry for entry in entries if entry.name == f"{COMPUTED}/ask"]
        announcement.value = json.dumps({**json.loads(announcement.value), "signal": COMPUTED}).encode()
        if not has_question:
            entries = [entry for entry in entries if not entry.name.endswith("/question")]
            entries[-1].name = COMPUTED
        for index, entry in enumerate(entries):
            entry.index = index
            entry.position = index + 1
        self.ctx = TestContext(20)
        self.ctx._store.load(entries, entries[-1].at)

    def test_a_stored_call_takes_the_computed_name_that_it_has_emitted(self):
        chat = self.chat(approval_timeout="3d")
        for has_question in (False, True):
            with self.subTest(has_question=has_question):
                self.paid.clear()
                self.load_announcing_computed_name(chat, has_question)
                self.ctx.signal(COMPUTED, True, after="1d")
                self.ctx.run_sync(chat, replay=True)
                self.assertEqual(self.paid, [20])

    def test_such_a_call_also_takes_the_answer_to_its_question(self):
        chat = self.chat(approval_timeout="3d")
        self.load_announcing_computed_name(chat, has_question=True)
        self.ctx.answer_question(f"{COMPUTED}/question", True, after="1d")
        self.ctx.run_sync(chat, replay=True)
        self.assertEqual(self.paid, [20])

    def test_a_successor_has_a_token_of_its_own(self):
        async def notify(run, requests, token):
            self.tokens.append(token)

        chat = self.chat(HandleDeferredToolCalls(notify))
        self.park(chat)
        for _ in range(2):
            self.ctx.signal(self.tokens[0], {"approvals": {"call_0": True}})
        self.ctx.run_sync(chat)
        self.ctx = self.ctx.successor
        with self.assertLogs("danube_tasks", "WARNING") as logs:
            self.park(chat)
        self.assertIn(f'ignores the signal "{self.tokens[0]}"', logs.output[0])
        self.assertEqual(self.paid, [20])
        self.ctx.signal(self.tokens[1], {"approvals": {"call_0": True}})
        with self.assertLogs("danube_tasks", "WARNING"):
            self.ctx.run_sync(chat, replay=True)
        self.assertEqual(self.paid, [20, 9000])

    def test_a_named_task_has_the_token_of_any_other(self):
        async def notify(run, requests, token):
            self.tokens.append(token)

        chat = self.chat(HandleDeferredToolCalls(notify))
        self.park(chat)
        self.ctx = TestContext(20, task_name="chat", idempotency_key="other")
        self.ctx.signal(self.tokens[0], {"approvals": {"call_0": True}})
        self.ctx.run_sync(chat)
        self.assertEqual(self.paid, [20])
