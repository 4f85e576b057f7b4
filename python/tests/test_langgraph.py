"""Durable calls in a LangGraph node that runs again."""

import asyncio
from typing import TypedDict
from unittest import mock

from danube_tasks import StepRefused, current_task, worker, workflow
from danube_tasks.testing import TestContext
from langchain_core.runnables import RunnableLambda
from langgraph.checkpoint.memory import InMemorySaver
from langgraph.func import task as graph_task
from langgraph.graph import END, START, StateGraph
from langgraph.types import Command, RetryPolicy, interrupt
from support import JOBS
from test_agent_workflows import AgentCase
from test_pydantic_ai import Script, call, durable, names


class State(TypedDict, total=False):
    paid: list[int]


def graph_of(node, rounds=1, **options):
    graph = StateGraph(State).add_node("node", node, **options).add_edge(START, "node")
    return graph.add_conditional_edges("node", lambda state: "node" if len(state["paid"]) < rounds else END)


def running(builder, decorator=workflow, edits_state=False):
    """Returns a handler whose result has what the graph has asked, and what it has paid."""

    @decorator(JOBS)
    async def handler(ctx):
        graph = builder.compile(checkpointer=InMemorySaver())
        config = {"configurable": {"thread_id": ctx.id}}
        asked = []
        state = await graph.ainvoke({"paid": []}, config)
        while questions := state.get("__interrupt__"):
            asked.append(questions[0].value)
            await ctx.sleep("approval", "1d")
            if edits_state:
                await graph.aupdate_state(config, {"paid": []})
            state = await graph.ainvoke(Command(resume=True), config)
        await ctx.wait("end")
        return [asked, state["paid"]]

    return handler


class RepeatedNodes(AgentCase):
    def setUp(self):
        self.ctx = TestContext()
        self.price = 0

    async def quote(self, order: int = 7) -> int:
        self.price += 100
        return self.price

    async def assess(self, state):
        amount = await current_task().step("quote", self.quote, 7)
        interrupt(amount)
        return {"paid": [*state["paid"], amount]}

    async def pay(self, state):
        return {"paid": [*state["paid"], await current_task().step("quote", self.quote)]}

    def test_each_round_of_a_loop_pays_what_was_approved(self):
        for replay in (False, True):
            self.setUp()
            with self.assertNoLogs("danube_tasks"):
                result = self.finish(running(graph_of(self.assess, rounds=2)), replay)
                self.assertEqual(result, [[100, 200], [100, 200]])
            self.assertEqual(names(self.ctx), ["quote", "quote#2"])

    def test_one_name_around_several_interrupts(self):
        async def node(state):
            state = await self.assess(await self.assess(state))
            return {"paid": [*state["paid"], await current_task().step("quote", self.quote)]}

        self.assertEqual(self.finish(running(graph_of(node)), replay=True), [[100, 200], [100, 200, 300]])

    def test_subgraphs_and_tasks(self):
        async def with_task(state):
            return await graph_task(self.assess)(state)

        subgraphs = [graph_of(self.assess).compile(checkpointer=saver) for saver in (None, True, False)]
        for number, node in enumerate([with_task, *subgraphs]):
            with self.subTest(number), self.assertNoLogs("danube_tasks"):
                self.setUp()
                self.assertEqual(self.finish(running(graph_of(node, rounds=2))), [[100, 200], [100, 200]])

    def test_separate_runs_of_a_graph_share_nothing(self):
        inner = graph_of(self.pay, rounds=2).compile()

        async def twice(state):
            return {"paid": (await inner.ainvoke(state))["paid"] + (await inner.ainvoke(state))["paid"]}

        @workflow(JOBS)
        async def handler(ctx):
            outer = graph_of(twice).compile()
            return [(await outer.ainvoke({"paid": []}))["paid"] for _ in range(2)]

        with self.assertLogs("danube_tasks", "WARNING"):
            self.assertEqual(self.ctx.run_sync(handler), [[100, 200, 300, 400], [500, 600, 700, 800]])

    def test_a_def_handler(self):
        @workflow(JOBS)
        def handler(ctx):
            def node(state):
                amount = ctx.step("quote", self.quote)
                interrupt(amount)
                return {"paid": [amount]}

            graph = graph_of(node).compile(checkpointer=InMemorySaver())
            config = {"configurable": {"thread_id": ctx.id}}
            graph.invoke({}, config)
            ctx.sleep("approval", "1d")
            return graph.invoke(Command(resume=True), config)["paid"]

        self.assertEqual(self.ctx.run_sync(handler, replay=True), [100])

    def retried(self, work):
        errors = [ConnectionError()]

        async def node(state):
            state = await work(state)
            if errors:
                raise errors.pop()
            return state

        return running(graph_of(node, retry_policy=RetryPolicy(initial_interval=0, jitter=False)))

    def test_a_retry_policy_repeats_no_step(self):
        self.assertEqual((self.finish(self.retried(self.pay)), self.price), ([[], [100]], 100))

    def share_scratchpad(self):
        """Makes the attempts of a node share their scratchpad, as they do before LangGraph 1.2.20."""
        self.enterContext(mock.patch("langgraph.pregel._retry._reset_interrupt_counter", lambda config: config, create=True))

    def test_a_retry_policy_repeats_no_step_with_a_shared_scratchpad(self):
        self.share_scratchpad()
        self.assertEqual((self.finish(self.retried(self.pay)), self.price), ([[], [100]], 100))

    def test_a_retry_policy_without_attempt_numbers_warns(self):
        self.share_scratchpad()
        self.enterContext(mock.patch("danube_tasks._steps.graph_nodes._attempt_in", return_value=None))
        with self.assertLogs("danube_tasks", "WARNING") as logs:
            self.park(self.retried(self.pay))
        self.assertIn("`quote#2`, if a `RetryPolicy` runs it again; upgrade LangGraph", logs.output[0])

    def test_a_retry_policy_that_starts_a_new_task_or_subgraph_warns(self):
        for work in (graph_task(self.pay), graph_of(self.pay).compile().ainvoke):
            self.setUp()
            with self.assertLogs("danube_tasks", "WARNING") as logs:
                self.park(self.retried(work))
            self.assertIn("`quote#2`", logs.output[0])

    def test_a_new_task_or_subgraph_with_other_arguments_warns(self):
        async def pay(state):
            return {"paid": [await current_task().step("quote", self.quote, self.price)]}

        for work in (graph_task(pay), graph_of(pay).compile().ainvoke):
            self.setUp()
            with self.assertLogs("danube_tasks", "WARNING") as logs:
                self.park(self.retried(work))
            self.assertIn("`quote#2` with other arguments", logs.output[0])

    def test_a_call_that_cannot_be_linked_to_its_node_warns(self):
        graph = graph_of(self.pay).compile()
        own_config = {"configurable": {"thread_id": "inner"}}
        deep = graph_of(graph).compile(checkpointer=False)
        for inner, options in ((RunnableLambda(self.pay), own_config), (graph, own_config), (deep, None)):

            async def node(state, inner=inner, options=options):
                state = await inner.ainvoke(state, options)
                interrupt(state)
                return state

            self.setUp()
            with self.assertLogs("danube_tasks", "WARNING") as logs:
                self.park(running(graph_of(node)))
            self.assertIn("repeats a call as `quote#2`", logs.output[0])

    def test_no_other_durable_call_is_repeated(self):
        async def node(state):
            ctx = current_task()
            await ctx.defer("release", "releases")
            await ctx.submit_with_ack("receipts")
            await ctx.sleep("pause", "1h")
            amount = await ctx.wait("offer") + await ctx.join(await ctx.spawn("fee", "fees"))
            interrupt(amount)
            return {"paid": [amount]}

        self.ctx = TestContext(replies={"fees": 1})
        self.ctx.signal("offer", 100)
        self.ctx.signal("offer", 200)
        self.assertEqual(self.finish(running(graph_of(node))), [[101], [101]])
        self.assertEqual([entry.name for entry in self.ctx.steps if "#" in entry.name], [])
        self.assertEqual(len(self.ctx.submitted), 3)

    def test_the_run_of_an_agent_is_not_repeated(self):
        model = Script([call("quote", "x")])
        agent = durable(model, self.quote)

        async def node(state):
            output = (await agent.run("pay")).output
            interrupt(output)
            return {"paid": [*state["paid"], output]}

        outputs = ["pay 100", "pay 200"]
        self.assertEqual(self.finish(running(graph_of(node, rounds=2))), [outputs, outputs])
        self.assertEqual(model.requests, 4)

    def test_parallel_steps_keep_their_values(self):
        async def node(state):
            amounts = await asyncio.gather(*(current_task().step(name, self.quote) for name in "ab"))
            interrupt(amounts)
            return {"paid": amounts}

        asked, paid = self.finish(running(graph_of(node)))
        self.assertEqual((asked, self.price), ([paid], 200))

    def test_a_repeated_race_is_refused(self):
        async def node(state):
            ctx = current_task()
            interrupt((await ctx.race(ctx.wait("offer"), ctx.sleep("limit", "1h"))).index)
            return {"paid": [0]}

        with self.assertRaisesRegex(StepRefused, "a node of its own"):
            self.finish(running(graph_of(node)))

    def test_a_renamed_step_is_still_held(self):
        async def renamed(state):
            await current_task().step("estimate", self.quote)

        self.park(running(graph_of(self.assess)))
        self.assertIn("recorded `quote`", self.hold(running(graph_of(renamed))))

    def test_other_arguments_get_the_first_value_and_a_warning(self):
        orders = iter(range(100))

        async def node(state):
            amount = await current_task().step("quote", self.quote, next(orders))
            interrupt(amount)
            return {"paid": [amount]}

        with self.assertLogs("danube_tasks", "WARNING") as logs:
            self.assertEqual(self.finish(running(graph_of(node))), [[100], [100]])
        self.assertIn("other arguments", logs.output[0])

    def test_an_answer_after_an_edit_of_the_state_warns(self):
        with self.assertLogs("danube_tasks", "WARNING") as logs:
            self.finish(running(graph_of(self.assess), edits_state=True))
        self.assertIn("`quote#2`", logs.output[0])

    def test_a_task_that_a_worker_has_begun_keeps_its_steps_and_warns(self):
        with self.assertLogs("danube_tasks", "WARNING") as logs:
            self.park(running(graph_of(self.assess), worker))
        self.assertIn("`quote#2`", logs.output[0])
        with self.assertLogs("danube_tasks", "WARNING"):
            self.assertEqual(self.finish(running(graph_of(self.assess))), [[100], [200]])
