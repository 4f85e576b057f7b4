"""The approval of a tool call approves no other call, also if the model repeats its ids in a session."""

from danube_tasks import workflow
from danube_tasks.pydantic_ai import DanubeDurability
from danube_tasks.testing import TestContext
from pydantic_ai import Agent, Tool
from pydantic_ai.capabilities import HandleDeferredToolCalls
from support import JOBS
from test_agent_workflows import AgentCase
from test_pydantic_ai import Script, call

COMPUTED = "a/1/approve refund/call_0"
RETRIED = {"x-replayed-from": "/default/jobs-dlq"}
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
        self.ctx = TestContext(20, task_name="chat")
        self.ctx.answer_question(f"{COMPUTED}/question", True, after="1d")
        self.ctx.run_sync(self.chat(approval_timeout="3d"), replay=True)
        (asked,) = [entry.value for entry in self.ctx.steps if entry.name == f"{COMPUTED}/question"]
        self.assertEqual(asked["question"], 'Call refund with {"euros": 20, "reason": "goodwill"}?')
        self.assertEqual([emitted["signal"] for emitted in self.ctx.output[f"{COMPUTED}/ask"]], [asked["signal"]])
        self.assertEqual(self.paid, [20])

    def test_a_successor_does_not_take_the_computed_name(self):
        self.ctx.signal(COMPUTED, True)
        self.ctx.signal(COMPUTED, True)
        chat = self.chat(approval_timeout="3d")
        self.ctx.run_sync(chat)
        with self.assertLogs("danube_tasks", "WARNING") as logs:
            self.assertEqual(self.ctx.successor.run_sync(chat), f"go {DENIED}")
        self.assertIn(f'ignores the signal "{COMPUTED}"', logs.output[0])
        self.assertEqual(self.paid, [20])

    def test_a_successor_warns_of_the_computed_name_while_it_can_still_be_answered(self):
        self.ctx.signal(COMPUTED, True)
        chat = self.chat(approval_timeout="3d")
        self.ctx.run_sync(chat)
        successor = self.ctx.successor
        successor.signal(COMPUTED, True, after="1d")
        successor.answer_question(f"{COMPUTED}/question", True, after="2d")
        with self.assertLogs("danube_tasks", "WARNING") as logs:
            successor.run_sync(chat)
        (asked,) = successor.output[f"{COMPUTED}/ask@1"]
        self.assertRegex(logs.output[0], f'ignores the signal "{COMPUTED}".*answer with "{asked["signal"]}"')
        self.assertEqual(self.paid, [20, 9000])

    def test_a_retry_does_not_take_a_spare_answer_that_it_has_kept(self):
        self.ctx = TestContext(9000, attributes=RETRIED, signals={COMPUTED: True})
        chat = self.chat(approval_timeout="3d")
        with self.assertLogs("danube_tasks", "WARNING") as logs:
            self.assertEqual(self.ctx.run_sync(chat, replay=True), f"go {DENIED}")
        (asked,) = self.ctx.output[f"{COMPUTED}/ask"]
        self.assertRegex(logs.output[0], f'ignores the signal "{COMPUTED}".*answer with "x-danube-ask-')
        self.assertIn(asked["signal"], logs.output[0])
        self.assertEqual(self.paid, [])

    def test_a_retry_takes_the_computed_name_after_it_has_asked(self):
        self.ctx = TestContext(9000, attributes=RETRIED)
        self.ctx.signal(COMPUTED, True, after="1d")
        self.ctx.run_sync(self.chat(approval_timeout="3d"), replay=True)
        self.assertEqual(self.paid, [9000])

    def test_a_named_task_takes_the_computed_name(self):
        self.ctx = TestContext(20, task_name="chat", signals={COMPUTED: True})
        self.ctx.run_sync(self.chat(approval_timeout="3d"))
        self.assertEqual(self.paid, [20])

    def test_a_session_that_waits_under_the_computed_name_gets_its_answer(self):
        self.ctx = TestContext(20, task_name="chat")
        chat = self.chat(approval_timeout="3d")
        self.ctx.run_sync(chat)
        # Rewrites the log as release 0.3.0 has left it during the wait.
        entries = [entry for entry in self.ctx._store.entries if entry.tag in ("step", "timer")]
        entries = [entry for entry in entries if not entry.name.endswith(("/question", "/2/model"))]
        entries[-1].name = COMPUTED
        for index, entry in enumerate(entries):
            entry.index = index
            entry.position = index + 1
        self.ctx = TestContext(20, task_name="chat")
        self.ctx._store.load(entries, entries[-1].at)
        self.ctx.signal(COMPUTED, True, after="1d")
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
