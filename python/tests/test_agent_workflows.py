"""Agents in workflows, across deploys and errors. Every model here is a local function."""

import asyncio
import runpy
import unittest
from dataclasses import dataclass, field
from unittest.mock import patch

from danube_tasks import StepFailed, worker, workflow
from danube_tasks.pydantic_ai import DanubeDurability
from danube_tasks.testing import Held, Parked, TestContext
from pydantic_ai import Agent, BinaryContent, ModelRetry, RunContext, Tool
from pydantic_ai.capabilities import AbstractCapability, ModelFallback
from pydantic_ai.exceptions import ModelHTTPError, UsageLimitExceeded, UserError
from pydantic_ai.messages import ModelRequest, ModelResponse, TextPart
from pydantic_ai.models.function import FunctionModel
from pydantic_ai.toolsets import DynamicToolset, FunctionToolset
from pydantic_ai.usage import RequestUsage, RunUsage, UsageLimits
from support import HOME, JOBS
from test_pydantic_ai import Script, call, double, durable, names

NEW_PROMPT = "would run `a (new prompt)`, but has not reached its recorded `a/model`"


def asking(agent, *prompts, decorator=workflow, **options):
    """Returns a handler that runs the agent for each prompt, and then waits for the signal `end`."""

    @decorator(JOBS, retries=2)
    async def handler(ctx):
        outputs = [(await agent.run(prompt, **options)).output for prompt in prompts]
        await ctx.wait("end")
        return outputs

    return handler


class AgentCase(unittest.TestCase):
    def setUp(self):
        self.ctx = TestContext()

    def park(self, handler):
        with self.assertRaises(Parked) as raised:
            self.ctx.run_sync(handler)
        self.assertNotIsInstance(raised.exception, Held)

    def hold(self, handler):
        with self.assertRaises(Held) as raised:
            self.ctx.run_sync(handler)
        return raised.exception.reason

    def finish(self, handler, replay=False):
        self.ctx.signal("end", after="1d")
        return self.ctx.run_sync(handler, replay=replay)


class Sizes(AgentCase):
    def test_a_screenshot_is_taken_once_and_reaches_the_model_in_a_replay(self):
        taken = []

        def screenshot() -> BinaryContent:
            taken.append(b"\xff" * 2_000_000)
            return BinaryContent(taken[0], media_type="image/png")

        def respond(messages, _):
            if len(messages) == 1:
                return ModelResponse([call("screenshot", "x")])
            return ModelResponse([TextPart(str(len(messages[-1].parts[0].content.data)))])

        agent = Agent(FunctionModel(respond), name="a", tools=[screenshot], capabilities=[DanubeDurability()])
        self.assertEqual(self.finish(asking(agent, "look"), replay=True), ["2000000"])
        self.assertEqual(len(taken), 1)


class Deploys(AgentCase):
    def test_an_added_run_gets_neither_the_response_nor_the_approval_of_another(self):
        refunds = []

        def refund(order: int) -> str:
            refunds.append(order)
            return "refunded"

        model = Script([call("refund", "x", order=7)])
        agent = durable(model, Tool(refund, requires_approval=True), double, approval_timeout="3d")
        self.ctx.answer_question("a/1/approve refund/x/question", True, after="1h")
        self.park(asking(agent, "refund"))

        model.rounds = [[call("double", "y", n=n)] for n in (1, 2, 3)]
        changed = asking(agent, "triage", "refund")
        self.assertEqual(self.hold(changed), NEW_PROMPT)
        self.assertEqual(model.requests, 2)
        self.park(asking(agent, "refund"))

        self.ctx.accept(NEW_PROMPT)
        self.assertEqual(self.finish(changed), ["triage 2 4 6", "refund refunded"])
        self.assertEqual(refunds, [7])

    def test_removed_and_reordered_runs_keep_their_responses(self):
        model = Script()
        self.park(asking(durable(model), "one", "two", "three", "two"))
        self.assertEqual(self.finish(asking(durable(model), "three", "two", "two")), ["three", "two", "two"])
        self.assertEqual(model.requests, 4)

    def test_a_changed_prompt_is_held_until_the_run_has_an_id(self):
        agent = durable(Script())
        self.park(asking(agent, "old"))
        self.assertEqual(self.hold(asking(agent, "new")), NEW_PROMPT)
        self.assertEqual(self.finish(asking(agent, "new", run_id="a")), ["old"])

    def test_a_prompt_in_the_history_counts(self):
        agent = durable(Script())
        self.park(asking(agent, None, message_history=[ModelRequest.user_text_prompt("old")]))
        self.hold(asking(agent, None, message_history=[ModelRequest.user_text_prompt("new")]))
        self.assertEqual(self.finish(asking(agent, None, message_history=[ModelRequest.user_text_prompt("old")])), ["old"])

    def test_a_changed_concurrent_run_is_held_even_if_its_sibling_replays_first(self):
        model = Script()
        agent = durable(model)

        def racing(prompt, first):
            @workflow(JOBS)
            async def handler(ctx):
                has_ended = asyncio.Event()

                async def take_turns(run: RunContext) -> None:
                    if run.prompt != first:
                        await has_ended.wait()

                async def ask(text):
                    await agent.run(text, instructions=take_turns)
                    has_ended.set()

                await asyncio.gather(ask(prompt), ask("sibling"))

            return handler

        self.ctx.run_sync(racing("old", first="old"))
        self.assertEqual(self.hold(racing("new", first="sibling")), NEW_PROMPT)
        self.assertEqual(model.requests, 2)

    def test_instructions_and_tools_may_change(self):
        model = Script([call("double", "x", n=2)])
        self.park(asking(durable(model, double), "go"))
        toolset = DynamicToolset(lambda run: FunctionToolset([Tool(double, name="twice")]), id="sums")
        agent = Agent(model, name="a", tools=[double], toolsets=[toolset], capabilities=[DanubeDurability()])
        self.assertEqual(self.finish(asking(agent, "go", instructions="Be brief.")), ["go 4"])
        self.assertEqual(model.requests, 2)

    def test_a_worker_warns_and_its_log_continues_in_a_workflow(self):
        model = Script()
        agent = durable(model)
        self.park(asking(agent, "one", "two", decorator=worker))
        with self.assertLogs("danube_tasks", "WARNING") as logs:
            self.park(asking(agent, "other", "two", decorator=worker))
        self.assertIn("a workflow would be held", logs.output[0])
        # Release 0.2.0 stored no fingerprints.
        self.ctx._store.entries[0].fingerprint = ""
        self.assertEqual(self.finish(asking(agent, "one", "two")), ["one", "two"])
        self.assertEqual(model.requests, 2)


@dataclass
class Notes:
    found: list[str] = field(default_factory=list)


def note(run: RunContext[Notes]) -> None:
    run.deps.found.append("a fact")


class State(AgentCase):
    def delegating(self):
        """Returns an agent with two parallel delegates of 1,000 tokens each, and then an approval."""
        both = asyncio.Barrier(2)

        async def respond(messages, info):
            return ModelResponse([TextPart("found")], usage=RequestUsage(input_tokens=1000, details={"thoughts": 3}))

        async def delegate(run: RunContext) -> str:
            await both.wait()
            result = await Agent(FunctionModel(respond)).run("search", usage=run.usage)
            await both.wait()
            return result.output

        model = Script([call("delegate", "x"), call("delegate", "y")], [call("double", "z", n=1)])
        return durable(model, delegate, Tool(double, requires_approval=True), approval_timeout="1h")

    def test_a_replay_counts_the_usage_of_each_delegate_once(self):
        for decorator in (worker, workflow):
            usages = []
            agent = self.delegating()

            @decorator(JOBS)
            async def handler(ctx, agent=agent, usages=usages):
                usages.append(RunUsage())
                await agent.run("go", usage=usages[-1])

            TestContext().run_sync(handler)
            counts = [(type(usage), usage.requests, usage.input_tokens // 1000, usage.details) for usage in usages]
            self.assertEqual(counts, [(RunUsage, 4, 2, {"thoughts": 6}), (RunUsage, 5, 2, {"thoughts": 6})])

    def test_a_limit_holds_after_a_wait_and_ends_the_task(self):
        with self.assertRaises(UsageLimitExceeded):
            self.finish(asking(self.delegating(), "go", usage_limits=UsageLimits(request_limit=4)))
        self.assertEqual((self.ctx.elapsed, self.ctx.steps[-1].tag), (3600, "failed"))

    def test_a_change_to_deps_fails_the_replay_test_and_warns_elsewhere(self):
        agent = durable(Script([call("note", "x")]), note)

        @workflow(JOBS)
        async def handler(ctx):
            await agent.run("go", deps=Notes())

        with self.assertRaisesRegex(AssertionError, "tool note changes `deps.found`"):
            TestContext().run_sync(handler, replay=True)
        with self.assertLogs("danube_tasks", "WARNING") as logs:
            TestContext().run_sync(handler)
        self.assertIn("`deps.found`", logs.output[0])

    def test_a_fake_that_outlives_the_handler_passes_the_replay_test(self):
        notes = Notes()
        self.finish(asking(durable(Script([call("note", "x")]), note), "go", deps=notes), replay=True)
        self.assertEqual(notes.found, ["a fact"])


class Declined(Exception):
    def __init__(self, *, code):
        super().__init__("declined")
        self.code = code


class TellsTheModel(AbstractCapability):
    async def on_tool_execute_error(self, ctx, *, error, **details):
        if isinstance(error, Declined):
            raise ModelRetry(f"{error} with {error.code}")
        raise error


class Errors(AgentCase):
    def failing(self, *errors, capabilities=()):
        self.calls = 0

        def pay() -> str:
            self.calls += 1
            if self.calls <= len(errors):
                raise errors[self.calls - 1]
            return "paid"

        model = Script([call("pay", "x"), call("double", "y", n=1)])
        return Agent(model, name="a", tools=[pay, double], capabilities=[*capabilities, DanubeDurability()])

    def catching(self, agent):
        @workflow(JOBS, retries=2)
        async def handler(ctx):
            try:
                outcome = (await agent.run("go")).output
            except Exception as error:
                outcome = [error.type, error.tries]
                await ctx.step("give up", list)
            await ctx.wait("end")
            return outcome

        return handler

    def test_the_handler_does_not_see_an_error_that_a_retry_fixes(self):
        self.assertEqual(self.finish(self.catching(self.failing(ConnectionError(), ConnectionError()))), "go paid 2")
        self.assertEqual((self.calls, self.ctx.attempt), (3, 1))

    def test_the_last_try_is_recorded_as_a_failure(self):
        agent = self.failing(ConnectionError(), ConnectionError(), ConnectionError())
        self.assertEqual(self.finish(self.catching(agent)), ["ConnectionError", 3])
        self.assertEqual(self.calls, 3)

    def test_a_non_retryable_error_runs_its_tool_once(self):
        handler = asking(self.failing(UserError("misconfigured")), "go")
        for _ in range(2):
            with self.assertRaises(StepFailed) as raised:
                self.ctx.run_sync(handler)
            self.assertEqual((raised.exception.step, raised.exception.type, self.calls), ("a/1/tool pay/x", "UserError", 1))

    def test_a_worker_gets_a_non_retryable_error_itself(self):
        handler = asking(self.failing(UserError("misconfigured")), "go", decorator=worker)
        with self.assertRaises(UserError), self.assertLogs("danube_tasks", "WARNING"):
            self.ctx.run_sync(handler)

    def test_an_error_that_a_hook_has_handled_is_replayed(self):
        agent = self.failing(Declined(code=51), capabilities=[TellsTheModel()])
        self.park(asking(agent, "go"))
        # Without its recorded last response, the model shows what the replay tells it.
        del self.ctx._store.entries[names(self.ctx).index("a/2/model") :]
        self.assertEqual(self.finish(asking(agent, "go")), ["go declined with 51 2"])
        self.assertEqual(self.calls, 1)

    def test_a_fallback_comes_before_a_retry(self):
        requests = []

        def overloaded(messages, info):
            requests.append(1)
            raise ModelHTTPError(503, "overloaded")

        for spare, outcome, count in [(Script(), "go", 1), (FunctionModel(overloaded), ["ModelHTTPError", 3], 6)]:
            self.ctx = TestContext()
            requests.clear()
            capabilities = [ModelFallback(spare, fallback_on=(Exception,)), DanubeDurability(models={"spare": spare})]
            agent = Agent(FunctionModel(overloaded), name="a", capabilities=capabilities)
            self.assertEqual(self.finish(self.catching(agent), replay=True), outcome)
            self.assertEqual(len(requests), count)

    def test_every_way_to_run_retries_a_broken_stream(self):
        async def by_run(ctx):
            return (await agent.run("one two")).output

        async def by_run_stream(ctx):
            async with agent.run_stream("one two") as result:
                return await result.get_output()

        async def by_events(ctx):
            async with agent.run_stream_events("one two") as events:
                return [event async for event in events][-1].result.output

        def by_def(ctx):
            return asyncio.run(by_run(ctx))

        async def stream(messages, info):
            yield "one"
            if self.ctx.deliveries == 1:
                raise ConnectionError("the stream broke off")
            yield " two"

        agent = durable(FunctionModel(stream_function=stream), stream=True)
        for handler in (by_run, by_run_stream, by_events, by_def):
            with self.subTest(handler.__name__):
                self.ctx = TestContext()
                self.assertEqual(self.ctx.run_sync(workflow(JOBS)(handler)), "one two")
                self.assertEqual(list(self.ctx.output.values()), [["one", " two"]])


class LangGraph(unittest.TestCase):
    def test_the_amount_that_was_approved_is_paid(self):
        example = runpy.run_path(str(HOME / "examples/approval.py"))
        for replay in (False, True):
            quotes = [200, 100]
            lines = []
            fakes = {
                "estimate": lambda order, quotes=quotes: quotes.pop(),
                "print": lambda *words, to=lines: to.append(words[-1]),
            }
            ctx = TestContext({"order": 7})
            ctx.answer_question("approval", True, after="1d")
            with patch.dict(example["assess"].__globals__, fakes):
                ctx.run_sync(example["refund"], replay=replay)
            self.assertEqual(lines, ["refund 100 EUR for order 7?", "paid 100 EUR"])
            self.assertEqual(names(ctx), ["assess", "approval", "approval/notify", "pay"])
