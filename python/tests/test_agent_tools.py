"""The tools of an agent change while its task waits. Every model here is a local function."""

import asyncio
from contextlib import suppress
from uuid import UUID, uuid4

from danube_tasks import worker, workflow
from danube_tasks._check.report import Kind
from danube_tasks.pydantic_ai import DanubeDurability
from danube_tasks.testing import TestContext
from pydantic import BaseModel, Field
from pydantic_ai import Agent, Tool
from pydantic_ai.capabilities import AbstractCapability
from pydantic_ai.exceptions import UnexpectedModelBehavior
from pydantic_ai.toolsets import FunctionToolset
from support import JOBS
from test_agent_workflows import NEW_PROMPT, AgentCase, asking
from test_check import findings
from test_pydantic_ai import Script, call, double, durable

LOST = "would lose the recorded result of the tool `credit`, so the model may call it again"
OTHER_ARGUMENTS = "would call the tool `refund` with other arguments than its approver was shown"
CREDIT = call("credit", "x", order=7)
REFUND = call("refund", "y", order=7)
APPROVAL = "a/2/approve refund/y/question"


class ToolCase(AgentCase):
    def setUp(self):
        super().setUp()
        self.effects = []
        self.model = Script([CREDIT], [REFUND])

    async def credit(self, order: int) -> str:
        self.effects.append("credit")
        return "credited"

    def agent(self, *tools, default=5):
        async def refund(order: int, euros: int = default) -> int:
            self.effects.append(euros)
            return euros

        return durable(self.model, *tools, Tool(refund, requires_approval=True), approval_timeout="3d")

    def await_approval(self, handler):
        """Leaves the log as it was during the wait, which a test's clock would let time out."""
        self.park(handler)
        tags = [entry.tag for entry in self.ctx._store.entries]
        del self.ctx._store.entries[tags.index("timer") + 1 :]
        self.ctx._store.now = self.ctx._store.entries[-1].at

    def check(self, agent, decorator=workflow):
        async def handler(ctx):
            await agent.run("go")
            await ctx.wait("end")

        return asyncio.run(findings(self.ctx, handler, decorator=decorator))


class RecordedCalls(ToolCase):
    def test_a_call_that_no_longer_fits_holds_until_a_rollback(self):
        async def with_reason(order: int, reason: str) -> str:
            return await self.credit(order)

        changes = {"removed": [], "renamed": [Tool(self.credit, name="pay")], "required": [Tool(with_reason, name="credit")]}
        self.await_approval(asking(self.agent(self.credit), "go"))
        self.assertEqual(self.check(self.agent(self.credit)), [])
        self.assertEqual(self.check(self.agent()), [(Kind.HELD, LOST)])
        self.ctx.answer_question(APPROVAL, True)
        for change, tools in changes.items():
            with self.subTest(change):
                self.assertEqual(self.hold(asking(self.agent(*tools), "go")), LOST)
        self.assertEqual(self.effects, ["credit"])
        self.assertEqual(self.finish(asking(self.agent(self.credit), "go")), ["go credited 5"])
        self.assertEqual(self.effects, ["credit", 5])

    def test_a_call_beside_the_awaited_one_fails_the_check(self):
        self.model = Script([CREDIT, REFUND])
        self.await_approval(asking(self.agent(self.credit), "go"))
        self.assertEqual(self.check(self.agent()), [(Kind.HELD, LOST)])

    def test_a_worker_warns_and_fails_the_check(self):
        self.await_approval(asking(self.agent(self.credit), "go", decorator=worker))
        self.assertEqual(self.check(self.agent(), worker), [(Kind.REPEATS, LOST)])
        with self.assertLogs("danube_tasks", "WARNING") as logs:
            self.finish(asking(self.agent(), "go", decorator=worker))
        self.assertIn(LOST, logs.output[0])

    def test_a_workers_changed_prompt_fails_the_check(self):
        agent = durable(Script())
        self.park(asking(agent, "old", decorator=worker))
        self.assertEqual(self.check(agent, worker), [(Kind.REPEATS, "would give `a` the steps of a run with another prompt")])

    def test_a_finished_run_holds_until_one_acceptance(self):
        # Its messages may be the history of the next run.
        self.model = Script([CREDIT, call("credit", "z" * 200, order=8)])
        self.park(asking(self.agent(self.credit), "go", run_id="ticket/7"))
        changed = asking(self.agent(), "go", run_id="ticket/7")
        self.assertEqual(self.hold(changed), LOST)
        self.ctx.accept(LOST)
        self.assertEqual(self.finish(changed), ["go credited credited"])

    def test_a_handler_that_catches_the_error_of_the_run_is_held(self):
        def catching(agent):
            @workflow(JOBS)
            def handler(ctx):
                with suppress(UnexpectedModelBehavior):
                    asyncio.run(agent.run("go"))
                ctx.wait("end")

            return handler

        self.model = Script([CREDIT], [call("credit", "y", order=8)], [call("credit", "z", order=9)])
        self.park(catching(self.agent(self.credit)))
        self.assertEqual(self.hold(catching(self.agent())), LOST)

    def test_an_accepted_run_is_held_too(self):
        self.park(asking(durable(Script()), "old"))
        self.ctx.accept(NEW_PROMPT)
        self.model = Script([CREDIT], [call("double", "y", n=1)])
        self.park(asking(self.agent(self.credit, double), "go", "old"))
        self.assertEqual(self.ctx._store.entries.pop().name, "a#2/3/model")
        self.hold(asking(self.agent(double), "go", "old"))
        self.assertEqual(self.model.requests, 3)

    def test_an_interrupted_call_holds_only_if_its_tool_is_gone(self):
        self.model = Script([CREDIT, call("credit", "y", order=8), call("double", "z", n=1)])
        credit = Tool(self.credit, sequential=True)
        self.park(asking(self.agent(credit, double), "go"))
        entries = self.ctx._store.entries
        del entries[4:]
        for entry in entries[1:3]:
            entry.tag = "again"
            entry.value = b'{"tag":"step"}'
        self.assertIn("credit`", self.hold(asking(self.agent(double), "go")))
        del entries[3:]
        self.assertEqual(self.finish(asking(self.agent(credit, double), "go")), ["go credited credited 2"])

    def test_a_changed_prefix_holds(self):
        def prefixed(prefix):
            toolset = FunctionToolset([self.credit], id="billing").prefixed(prefix)
            model = Script([call("old_credit", "x", order=7)])
            return asking(Agent(model, name="a", toolsets=[toolset], capabilities=[DanubeDurability()]), "go")

        self.park(prefixed("old"))
        self.assertEqual(self.hold(prefixed("new")), LOST)

    def test_a_tool_that_is_no_longer_durable_does_not_run_again(self):
        self.park(asking(self.agent(self.credit), "go"))
        changed = self.agent(Tool(self.credit, durable=False))
        reason = self.hold(asking(changed, "go"))
        self.assertEqual(self.check(changed), [(Kind.HELD, reason)])
        self.assertEqual(self.effects, ["credit"])

    def test_a_patch_keeps_the_old_tools_for_begun_runs(self):
        @workflow(JOBS)
        async def handler(ctx):
            agent = self.agent() if await ctx.patched("no credit") else self.agent(self.credit)
            return (await agent.run("go")).output

        self.await_approval(asking(self.agent(self.credit), "go"))
        self.ctx.answer_question(APPROVAL, True)
        self.assertEqual(self.ctx.run_sync(handler), "go credited 5")

    def test_unchanged_tools_are_not_held(self):
        self.model = Script([CREDIT, call("credit", "bad"), call("double", "z", n=1), REFUND])
        for sequential in (False, True):
            self.ctx = TestContext()
            agent = self.agent(Tool(self.credit, sequential=sequential), double)
            self.finish(asking(agent, "one", "two", run_id="same"), replay=True)
        self.assertEqual(self.effects, ["credit"] * 4)

    def test_a_run_that_is_cancelled_before_its_recorded_call_is_not_held(self):
        @workflow(JOBS)
        async def handler(ctx):
            class Stops(AbstractCapability):
                async def wrap_tool_execute(self, run, *, args, handler, **details):
                    if ctx.deliveries == 1:
                        await handler(args)
                    running.cancel()
                    await asyncio.Event().wait()

            agent = Agent(self.model, name="a", tools=[self.credit], capabilities=[Stops(), DanubeDurability()])
            running = asyncio.create_task(agent.run("go"))
            await asyncio.wait([running])
            await ctx.wait("end")

        self.finish(handler)
        self.assertEqual((self.effects, self.ctx.deliveries), (["credit"], 2))

    def test_a_run_whose_name_hides_its_tools_warns(self):
        with self.assertLogs("danube_tasks", "WARNING") as logs:
            self.park(asking(durable(Script()), "go", run_id="r" * 129))
        self.assertIn("shorter", logs.output[0])

    def test_a_moved_run_is_held_until_it_has_its_old_name(self):
        def moved(**options):
            @workflow(JOBS)
            async def handler(ctx):
                await asyncio.gather(self.agent(self.credit).run("go", **options))
                await ctx.wait("end")

            return handler

        self.park(asking(self.agent(self.credit), "go"))
        self.assertEqual(self.hold(moved()), "would run `a (new run name)`, but has not reached its recorded `a/model`")
        self.finish(moved(run_id="a"))
        self.assertEqual(self.effects, ["credit"])


class Approvals(ToolCase):
    def test_a_changed_default_is_not_paid_under_the_old_approval(self):
        self.await_approval(asking(self.agent(self.credit), "go"))
        changed = self.agent(self.credit, default=99)
        self.assertEqual(self.check(changed), [(Kind.HELD_LATER, OTHER_ARGUMENTS)])
        self.ctx.answer_question(APPROVAL, True)
        self.assertEqual(self.hold(asking(changed, "go")), OTHER_ARGUMENTS)
        self.assertEqual(self.effects, ["credit"])
        self.ctx.accept(OTHER_ARGUMENTS)
        self.assertEqual(self.finish(asking(changed, "go")), ["go credited 99"])

    def test_a_default_may_change_after_the_call_or_its_denial(self):
        for answer, output in ((True, "go credited 5"), ("no", "go credited no")):
            self.ctx = TestContext()
            self.ctx.answer_question(APPROVAL, answer)
            self.park(asking(self.agent(self.credit), "go"))
            self.assertEqual(self.finish(asking(self.agent(self.credit, default=99), "go")), [output])

    def test_an_optional_parameter_may_be_added(self):
        async def refund(order: int, euros: int = 5, note: str = "") -> int:
            return euros

        self.await_approval(asking(self.agent(self.credit), "go"))
        self.ctx.answer_question(APPROVAL, True)
        changed = durable(self.model, self.credit, Tool(refund, requires_approval=True), approval_timeout="3d")
        self.assertEqual(self.finish(asking(changed, "go")), ["go credited 5"])

    def test_a_generated_default_is_no_change(self):
        def refunding(default):
            class Refund(BaseModel):
                order: int
                euros: int = default
                id: UUID = Field(default_factory=uuid4)

            async def refund(details: Refund) -> int:
                return details.euros

            return asking(durable(self.model, self.credit, Tool(refund, requires_approval=True), approval_timeout="3d"), "go")

        self.await_approval(refunding(5))
        self.ctx.answer_question(APPROVAL, True)
        self.assertEqual(self.hold(refunding(99)), OTHER_ARGUMENTS)
        self.assertEqual(self.finish(refunding(5)), ["go credited 5"])

    def test_a_denial_is_not_lost(self):
        self.ctx.answer_question(APPROVAL, False)
        self.park(asking(self.agent(self.credit), "go"))
        self.assertIn("request to approve the tool `refund`", self.hold(asking(durable(self.model, self.credit), "go")))
