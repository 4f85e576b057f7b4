"""A tool's default changes while the application's own code waits for an approval."""

import asyncio

from danube_tasks import current_task, worker, workflow
from danube_tasks._check.report import Kind
from danube_tasks.pydantic_ai import DanubeDurability
from danube_tasks.testing import TestContext
from pydantic import BaseModel
from pydantic_ai import Agent, ApprovalRequired, RunContext, Tool
from pydantic_ai.capabilities import HandleDeferredToolCalls, WrapperCapability
from pydantic_ai.tools import DeferredToolRequests
from support import JOBS
from test_agent_tools import OTHER_ARGUMENTS, REFUND
from test_agent_workflows import AgentCase
from test_check import findings
from test_holding import Crash
from test_pydantic_ai import Script, call

TOKEN = "a/deferred_tool_calls"
WAYS = ("token", "token and id", "own wait", "second run")


async def notify(run, requests, token):
    return None


async def await_decision(run, requests):
    return requests.build_results(**await current_task().wait(TOKEN))


class ChangedDefaults(AgentCase):
    def setUp(self):
        self.ctx = TestContext()
        self.paid = []
        self.crashes = 0
        self.model = Script([REFUND])

    def pay(self, euros):
        if self.crashes:
            self.crashes -= 1
            raise Crash
        self.paid.append(euros)

    def tool(self, kind, default):
        class Refund(BaseModel):
            order: int
            euros: int = default

        async def refund(run: RunContext, order: int, euros: int = default) -> None:
            if not run.tool_call_approved:
                raise ApprovalRequired
            self.pay(euros)

        async def with_model(details: Refund) -> None:
            self.pay(details.euros)

        options = {"durable": False} if kind == "inline" else {}
        return Tool(with_model if kind == "model" else refund, name="refund", requires_approval=kind != "raising", **options)

    def code(self, default, way="token", tool="declared", durability=None):
        handlers = {
            "token": [HandleDeferredToolCalls(notify)],
            "token and id": [HandleDeferredToolCalls(notify, id="notify")],
            "own wait": [HandleDeferredToolCalls(await_decision)],
            "second run": [],
        }
        agent = Agent(
            self.model,
            name="a",
            tools=[self.tool(tool, default)],
            output_type=[str, DeferredToolRequests],
            capabilities=[*handlers[way], durability or DanubeDurability()],
        )

        async def handler(ctx):
            result = await agent.run("go")
            if isinstance(result.output, DeferredToolRequests):
                decision = await await_decision(None, result.output)
                await agent.run(message_history=result.all_messages(), deferred_tool_results=decision)
            await ctx.wait("end")

        return handler

    def deployed(self, *options):
        return workflow(JOBS)(self.code(*options))

    def check(self, *options, decorator=workflow):
        return asyncio.run(findings(self.ctx, self.code(*options), decorator=decorator))

    def answer(self, **approvals):
        self.ctx.signal(TOKEN, {"approvals": approvals})

    def test_the_task_is_held_until_a_rollback(self):
        for way, tool in zip(WAYS, ("declared", "model", "inline", "raising"), strict=True):
            with self.subTest(way=way, tool=tool):
                self.setUp()
                self.park(self.deployed(5, way, tool))
                self.answer(y=True)
                self.assertEqual(self.hold(self.deployed(99, way, tool)), OTHER_ARGUMENTS)
                self.assertEqual(self.paid, [])
                self.park(self.deployed(5, way, tool))
                self.assertEqual(self.paid, [5])

    def test_the_check_fails_until_the_call_is_made_or_denied(self):
        for way in WAYS:
            for answer, paid in ((True, [5]), (False, [])):
                with self.subTest(way=way, answer=answer):
                    self.setUp()
                    self.park(self.deployed(5, way))
                    self.assertEqual(self.check(5, way), [])
                    self.assertEqual(self.check(99, way), [(Kind.HELD_LATER, OTHER_ARGUMENTS)])
                    self.answer(y=answer)
                    self.park(self.deployed(5 if answer else 99, way))
                    self.assertEqual(self.check(99, way), [])
                    self.finish(self.deployed(99, way))
                    self.assertEqual(self.paid, paid)

    def test_an_acceptance_covers_parallel_calls(self):
        self.model = Script([REFUND, call("refund", "z", order=8)])
        self.park(self.deployed(5))
        self.answer(y=True, z=True)
        self.ctx.accept(self.hold(self.deployed(99)))
        self.finish(self.deployed(99))
        self.assertEqual(self.paid, [99, 99])

    def test_an_acceptance_covers_no_later_edit(self):
        for way, tool in zip(WAYS, ("declared", "model", "declared", "raising"), strict=True):
            with self.subTest(way=way, tool=tool):
                self.setUp()
                self.park(self.deployed(5, way, tool))
                self.answer(y=True)
                self.ctx.accept(self.hold(self.deployed(99, way, tool)))
                self.crashes = 1
                with self.assertRaises(Crash):
                    self.ctx.run_sync(self.deployed(99, way, tool))
                self.assertEqual(self.hold(self.deployed(9000, way, tool)), OTHER_ARGUMENTS)
                self.finish(self.deployed(99, way, tool))
                self.assertEqual(self.paid, [99])

    def test_an_override_counts_only_for_the_arguments_that_it_has(self):
        for tool in ("declared", "model"):
            self.setUp()
            self.park(self.deployed(5, "token", tool))
            self.answer(y={"kind": "tool-approved", "override_args": {"order": 8}})
            self.assertEqual(self.hold(self.deployed(99, "token", tool)), OTHER_ARGUMENTS)

            self.setUp()
            self.park(self.deployed(5, "token", tool))
            self.answer(y={"kind": "tool-approved", "override_args": {"order": 7, "euros": 3}})
            self.finish(self.deployed(99, "token", tool))
            self.assertEqual(self.paid, [3])

    def test_unchanged_code_passes_the_replay_test(self):
        for way in WAYS:
            self.setUp()
            self.answer(y=True)
            self.finish(self.deployed(5, way, "raising"), replay=True)
            self.assertEqual(self.paid, [5])

    def test_a_worker_warns_and_fails_the_check(self):
        self.park(worker(JOBS)(self.code(5)))
        self.assertEqual(self.check(99, decorator=worker), [(Kind.REPEATS, OTHER_ARGUMENTS)])
        self.answer(y=True)
        with self.assertLogs("danube_tasks", "WARNING") as logs:
            self.finish(worker(JOBS)(self.code(99)))
        self.assertIn(OTHER_ARGUMENTS, logs.output[0])
        self.assertEqual(self.paid, [99])

    def test_a_wrapped_capability_warns_that_it_cannot_compare(self):
        self.answer(y=True)
        with self.assertLogs("danube_tasks", "WARNING") as logs:
            self.park(self.deployed(5, "token", "declared", WrapperCapability(DanubeDurability())))
        self.assertIn("no record of the arguments", logs.output[0])
        self.assertEqual(self.paid, [5])

    def test_a_log_without_the_arguments_continues_with_a_warning(self):
        # Release 0.2.0 stored neither those nor fingerprints.
        self.park(worker(JOBS)(self.code(5, durability=WrapperCapability(DanubeDurability()))))
        for entry in self.ctx._store.entries:
            entry.fingerprint = ""
        self.assertEqual(self.check(5), [])
        self.answer(y=True)
        with self.assertLogs("danube_tasks", "WARNING") as logs:
            self.finish(self.deployed(5))
        self.assertIn("no record of the arguments", logs.output[0])
        self.assertEqual(self.paid, [5])
