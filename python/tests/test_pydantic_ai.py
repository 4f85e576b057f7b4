"""The model and tool calls of a Pydantic AI agent are steps. Every model here is a local function."""

import asyncio
import contextlib
import io
import os
import re
import signal
import subprocess
import sys
import unittest
from collections.abc import AsyncIterable, AsyncIterator
from datetime import timedelta
from pathlib import Path
from typing import Any

import pydantic_ai

# Pydantic AI's codec decodes only the event classes that exist at its first use.
import pydantic_ai.capabilities.conformance
import pydantic_ai.models
from danube_tasks import Context, StepFailed, SyncContext, Worker, current_task, worker, workflow
from danube_tasks.pydantic_ai import DanubeDurability
from danube_tasks.testing import TestContext
from pydantic_ai import Agent, ModelRetry, RunContext, Tool
from pydantic_ai.capabilities import HandleDeferredToolCalls, ModelFallback
from pydantic_ai.exceptions import ModelHTTPError, UserError
from pydantic_ai.messages import ModelMessage, ModelResponse, TextPart, ToolCallPart, ToolReturnPart
from pydantic_ai.models.function import AgentInfo, DeltaToolCall, FunctionModel
from pydantic_ai.tools import DeferredToolRequests
from pydantic_ai.toolsets import DynamicToolset, FunctionToolset
from support import HOME, JOBS, Case, soon

pydantic_ai.BANNER_ENABLED = False
pydantic_ai.models.ALLOW_MODEL_REQUESTS = False


class Script(FunctionModel):
    """Makes one round of tool calls per response, and then answers with the prompt and the tools' results."""

    def __init__(self, *rounds: list[ToolCallPart]) -> None:
        super().__init__(self._respond, stream_function=self._stream)
        self.rounds, self.requests, self.breaks_off = rounds, 0, False

    async def _respond(self, messages: list[ModelMessage], info: AgentInfo) -> ModelResponse:
        self.requests += 1
        if (done := len(messages) // 2) < len(self.rounds):
            return ModelResponse(self.rounds[done])
        results = [part.content for message in messages for part in message.parts if isinstance(part, ToolReturnPart)]
        return ModelResponse([TextPart(" ".join(map(str, [messages[0].parts[0].content, *results])))])

    async def _stream(self, messages: list[ModelMessage], info: AgentInfo) -> AsyncIterator[Any]:
        for index, part in enumerate((await self._respond(messages, info)).parts):
            if isinstance(part, ToolCallPart):
                yield {index: DeltaToolCall(part.tool_name, part.args_as_json_str(), tool_call_id=part.tool_call_id)}
                continue
            for word in re.findall(r" ?\S+", part.content):
                yield word
                if self.breaks_off:
                    raise ConnectionError("the stream broke off")


def call(tool: str, id: str, **arguments: Any) -> ToolCallPart:
    return ToolCallPart(tool, arguments, id)


def double(n: int) -> int:
    return 2 * n


def durable(model: FunctionModel, *tools: Any, **options: Any) -> Agent:
    return Agent(model, name="a", tools=tools, capabilities=[DanubeDurability(**options)])


def handler_of(agent: Agent, decorator: Any = worker) -> Worker:
    @decorator(JOBS)
    async def handler(ctx: Context[str]) -> str:
        return (await agent.run(ctx.data)).output

    return handler


def names(ctx: TestContext) -> list[str]:
    return [entry.name for entry in ctx.steps if entry.tag == "step"]


class Agents(unittest.TestCase):
    def test_each_call_is_made_once_under_a_fixed_name(self) -> None:
        seen = []

        def odd(n: int) -> int:
            seen.append(n)
            if n % 2 == 0:
                raise ModelRetry("an odd number, please")
            return n

        model, ctx = Script([call("odd", "x", n=2)], [call("odd", "x", n=3)]), TestContext("go")
        self.assertEqual(ctx.run_sync(handler_of(durable(model, odd)), replay=True), "go an odd number, please 3")
        self.assertEqual((model.requests, seen, ctx.output), (3, [2, 3], {}))
        self.assertEqual(names(ctx), ["a/1/model", "a/1/tool odd/x", "a/2/model", "a/2/tool odd/x", "a/3/model"])

    def test_inputs_of_the_model_are_not_stored(self) -> None:
        agent = Agent(Script(), name="a", instructions="confidential", capabilities=[DanubeDurability()])
        ctx = TestContext("go")
        ctx.run_sync(handler_of(agent))
        self.assertEqual([b"confidential" in entry.payload for entry in ctx.steps], [False])

    def test_parallel_calls_of_one_tool_keep_their_results(self) -> None:
        seen, ctx, second_began = [], TestContext("go"), asyncio.Event()

        async def meet(n: int) -> int:
            seen.append(n)
            if n == 2:
                second_began.set()
            elif ctx.attempt == 1:
                await soon(second_began.wait())
                async with asyncio.timeout(60):
                    while len(names(ctx)) < 2:
                        await asyncio.sleep(0.001)
                raise ConnectionError
            return n

        # An id can be longer than the name of a step.
        handler = handler_of(durable(Script([call("meet", "é" * 300 + str(n), n=n) for n in (1, 2)]), meet))
        self.assertRaises(ConnectionError, ctx.run_sync, handler)
        self.assertEqual((ctx.run_sync(handler), sorted(seen)), ("go 1 2", [1, 1, 2]))

    def test_runs_keep_their_steps_when_their_order_or_prompt_changes(self) -> None:
        model, ctx = Script(), TestContext()
        agent, other = durable(model), durable(model, name="b")
        ids = set()

        @worker(JOBS)
        async def handler(task: Context) -> list[str]:
            is_replay = ctx.deliveries > 1
            results = [await each.run("later" if is_replay else "first") for each in (agent, agent, other)]
            prompts = "yx" if is_replay else "xy"
            results += await asyncio.gather(*map(agent.run, prompts), agent.run("z", run_id="mine", timeout=3600))
            ids.update(result.run_id for result in results)
            await task.sleep("pause", "1s")
            return [result.output for result in results]

        self.assertEqual(ctx.run_sync(handler), ["first", "first", "first", "y", "x", "z"])
        self.assertEqual((model.requests, len(ids)), (6, 6))
        runs = {"a", "a#2", "b", "a:ba2df4903a2c", "a:2bc983a59422", "mine"}
        self.assertEqual(set(names(ctx)), {"mine/start", *(f"{run}/1/model" for run in runs)})

    def test_a_def_handler_and_an_agent_in_a_tool(self) -> None:
        inner_model = Script([call("double", "x", n=2)])
        inner = durable(inner_model, double, name="inner")

        async def delegate() -> str:
            return (await inner.run("inner")).output

        agent, ctx = durable(Script([call("delegate", "x")]), delegate), TestContext()

        @worker(JOBS)
        def handler(task: SyncContext) -> str:
            with contextlib.closing(asyncio.new_event_loop()) as loop:
                asyncio.set_event_loop(loop)
                try:
                    return agent.run_sync("go").output
                finally:
                    asyncio.set_event_loop(None)

        self.assertEqual(ctx.run_sync(handler, replay=True), "go inner 4")
        self.assertEqual((inner_model.requests, len(names(ctx))), (2, 3))
        self.assertEqual(asyncio.run(agent.run("outside")).output, "outside inner 4")

    def test_streamed_text_is_emitted_and_a_repeat_replaces_it(self) -> None:
        async def by_option(model: Script) -> str:
            return (await durable(model, stream=True).run("one two three")).output

        async def by_run_stream(model: Script) -> str:
            async with durable(model).run_stream("one two three") as result:
                return await result.get_output()

        async def by_events(model: Script) -> str:
            async with durable(model).run_stream_events("one two three", run_id="a") as events:
                return [event async for event in events][-1].result.output

        for run in (by_option, by_run_stream, by_events):
            with self.subTest(run.__name__):
                model, ctx = Script(), TestContext()

                @worker(JOBS)
                async def handler(task: Context, run: Any = run, model: Script = model) -> str:
                    return await run(model)

                model.breaks_off = True
                self.assertRaises(ConnectionError, ctx.run_sync, handler)
                self.assertEqual(ctx.output, {"a/1/model": ["one"]})
                model.breaks_off = False
                self.assertEqual(ctx.run_sync(handler, replay=True), "one two three")
                self.assertEqual((ctx.output, model.requests), ({"a/1/model": ["one", " two", " three"]}, 2))

    def test_text_beyond_the_limits_of_the_output_is_logged_and_stays_in_the_result(self) -> None:
        ctx = TestContext("one " + "x" * (257 << 10))
        with self.assertLogs("danube_tasks", "WARNING") as logs:
            self.assertTrue(ctx.run_sync(handler_of(durable(Script(), stream=True))) == ctx.data)
        self.assertEqual(ctx.output, {"a/1/model": ["one"]})
        self.assertIn("continues with incomplete output", logs.output[0])

    def test_an_event_handler_sees_each_event_once_beside_the_output(self) -> None:
        kinds, ctx = [], TestContext("go")

        async def observe(run: RunContext, events: AsyncIterable[Any]) -> None:
            kinds.extend([event.event_kind async for event in events])

        agent = durable(Script([call("double", "x", n=2)]), double, event_stream_handler=observe)
        ctx.run_sync(handler_of(agent), replay=True)
        self.assertEqual([kinds.count(kind) for kind in ("function_tool_call", "function_tool_result", "part_delta")], [1, 1, 1])
        self.assertEqual(ctx.output, {"a/2/model": ["go", " 4"]})

    def test_a_replay_takes_the_response_of_the_fallback(self) -> None:
        failures = []

        def overloaded(messages: list[ModelMessage], info: AgentInfo) -> ModelResponse:
            failures.append(1)
            raise ModelHTTPError(503, "primary")

        spare, ctx = Script(), TestContext("go")
        capabilities = [ModelFallback(spare), DanubeDurability(models={"spare": spare})]
        agent = Agent(FunctionModel(overloaded), name="a", capabilities=capabilities)
        self.assertEqual(ctx.run_sync(handler_of(agent), replay=True), "go")
        self.assertEqual((len(failures), spare.requests, names(ctx)), (1, 1, ["a/1/model"]))

    def test_only_true_approves_a_call(self) -> None:
        model, ctx = Script([call("double", str(n), n=n) for n in range(1, 5)]), TestContext("go")
        for number, answer in [(1, True), (1, True), (2, "Too much."), (3, 1)]:
            ctx.answer_question(f"a/1/approve double/{number}/question", answer, after="1h")
        result = ctx.run_sync(handler_of(durable(model, Tool(double, requires_approval=True), approval_timeout="1d")))
        self.assertEqual(result, "go 2 Too much. The tool call was denied. No approval has arrived in time.")
        self.assertEqual((model.requests, ctx.elapsed), (2, 86_400))
        (asked,) = [entry.value for entry in ctx.steps if entry.name == "a/1/approve double/1/question"]
        self.assertEqual(asked["question"], 'Call double with {"n": 1}?')
        question = {"signal": asked["signal"], "tool": "double", "args": {"n": 1}}
        self.assertEqual(ctx.output["a/1/approve double/1/ask"], [question])

    def test_a_resume_token_is_the_name_of_a_signal(self) -> None:
        tokens, ctx = [], TestContext("go")

        async def notify(run: RunContext, requests: DeferredToolRequests, token: str) -> None:
            tokens.append(token)
            if len(tokens) == 1:
                ctx.signal(token, {"approvals": {"x": True}}, after="1h")

        capabilities = [HandleDeferredToolCalls(notify, timeout=timedelta(days=1)), DanubeDurability()]
        model = Script([call("double", "x", n=1)], [call("double", "y", n=2)])
        agent = Agent(model, name="a", tools=[Tool(double, requires_approval=True)], capabilities=capabilities)
        self.assertRegex(ctx.run_sync(handler_of(agent)), "^go 2 No decision")
        self.assertEqual(tokens, ["a/deferred_tool_calls", "a/deferred_tool_calls#2"])

    def test_a_tool_that_is_no_step_can_wait(self) -> None:
        async def nap() -> str:
            await current_task().sleep("nap", "1h")
            return "rested"

        model, ctx = Script([call("nap", "x")]), TestContext("go")
        self.assertEqual(ctx.run_sync(handler_of(durable(model, Tool(nap, durable=False)))), "go rested")
        self.assertEqual((model.requests, ctx.elapsed), (2, 3600))

    def test_toolsets_are_recorded_unless_a_run_adds_them(self) -> None:
        dynamic, ctx = DynamicToolset(lambda run: FunctionToolset([double]), id="sums"), TestContext("go")
        agent = Agent(Script([call("double", "x", n=2)]), name="a", toolsets=[dynamic], capabilities=[DanubeDurability()])
        self.assertEqual(ctx.run_sync(handler_of(agent), replay=True), "go 4")
        self.assertLessEqual({"a/1/dynamic_toolset__sums.get_tools", "a/1/tool double/x"}, set(names(ctx)))

        @worker(JOBS)
        async def handler(task: Context) -> None:
            await durable(Script()).run("go", toolsets=[FunctionToolset([double])])

        self.assertRaises(UserError, TestContext().run_sync, handler)

    def test_a_result_that_cannot_be_stored_is_a_permanent_error(self) -> None:
        for kind, result in [("StepTooLarge", "x" * (2 << 20)), ("InvalidPayload", object())]:
            # A second call of the tool would raise an `IndexError`.
            tool, ctx = Tool.from_schema([result].pop, "fetch", None, {"type": "object"}), TestContext("go")
            handler = handler_of(durable(Script([call("fetch", "x")]), tool))
            for _ in range(2):
                with self.assertRaises(StepFailed) as raised:
                    ctx.run_sync(handler)
                self.assertEqual((raised.exception.step, raised.exception.type), ("a/1/tool fetch/x", kind))

    def test_the_code_of_the_page(self) -> None:
        page, scope = (HOME.parent / "docs/clients/pydantic-ai.md").read_text(), {}
        exec("\n".join(re.findall(r"```python\n(.*?)```", page, re.DOTALL)), scope)
        scope["test_a_refund_needs_approval"]()

    def test_the_conformance_suite(self) -> None:
        import pytest

        plugins = ["--disable-plugin-autoload", "-p", "anyio.pytest_plugin", "-p", "no:cacheprovider"]
        suite = Path(__file__).with_name("pydantic_ai_conformance.py")
        with contextlib.redirect_stdout(io.StringIO()) as report:
            status = pytest.main([*plugins, "--assert=plain", "--capture=no", str(suite)])
        self.assertEqual(status, 0, report.getvalue())
        self.assertRegex(report.getvalue(), r"\d\d passed")


def fatal(n: int) -> int:
    if os.environ.get("TOOL_KILLS"):
        os.kill(os.getpid(), signal.SIGKILL)
    return n


killed_model = Script([call("fatal", "x", n=1), call("double", "y", n=2)])
killed = handler_of(
    durable(killed_model, fatal, Tool(double, requires_approval=True), stream=True, approval_timeout="1d"), workflow
)


class RealWorkers(Case):
    async def test_a_run_outlives_its_worker_and_waits_for_approval(self) -> None:
        await self.queue("ack_timeout_ms: 600000, max_redelivery_count: 50")
        task = await self.client.submit(JOBS, "go")
        paths = os.pathsep.join([str(Path(__file__).parent), *sys.path])
        environment = {**os.environ, "TOOL_KILLS": "1", "PYTHONPATH": paths}
        command = [sys.executable, "-m", "danube_tasks", "worker", "test_pydantic_ai:killed", "--url", self.broker.url]
        first = await asyncio.to_thread(subprocess.run, command, env=environment, capture_output=True, timeout=120)
        self.assertEqual(first.returncode, -signal.SIGKILL, first.stderr)
        self.assertEqual([entry.name for entry in await self.client.steps(task)], ["a/1/model"])
        await self.expire_leases_of_the_dead()
        # A repeat of the first model call would change the result.
        killed_model.rounds = ([call("fatal", "x", n=7)],)
        async with self.client.working(killed), asyncio.timeout(120):
            await self.until(task, "parked")
            (question,) = [entry.value for entry in await self.client.steps(task) if entry.name.endswith("/ask")]
            await self.client.signal(task, question["signal"], True)
            parts = {}
            async for event in self.client.output(task):
                if event.kind == "begin":
                    parts[event.part] = []
                elif event.kind == "chunks":
                    parts[event.part] += event.data
            self.assertEqual(await self.client.result(task), "go 1 4")
        self.assertEqual(("".join(parts["a/2/model"]), parts["a/1/approve double/y/ask"]), ("go 1 4", [question]))
