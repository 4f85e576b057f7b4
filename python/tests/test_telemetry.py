"""An error of Sentry or OpenTelemetry is logged, and fails no task. `interop/workers` checks what they receive."""

from unittest import mock

import sentry_sdk
from danube_tasks import PermanentError, TaskFailed, _sentry, report_to_sentry, worker
from danube_tasks._messaging import telemetry
from opentelemetry import propagate, trace
from opentelemetry.sdk.trace import Span, Tracer, TracerProvider
from support import JOBS, Case, soon


@worker(JOBS, retries=0)
async def echo(ctx):
    if ctx.data == "fail":
        raise PermanentError("no paper")
    if ctx.data == "parent":
        return [sentry_sdk.get_traceparent()[:32], await ctx.submit(JOBS, "trace")]
    return sentry_sdk.get_traceparent()[:32] if ctx.data == "trace" else ctx.data


class Telemetry(Case):
    async def asyncSetUp(self):
        await super().asyncSetUp()
        self.enterContext(mock.patch.object(_sentry, "_sentry", None))
        await self.enterAsyncContext(self.client.working(echo))

    async def run_tasks(self):
        """Runs a task that succeeds and one that fails, and returns the log."""
        telemetry._logged.clear()
        with self.assertLogs("danube_tasks", "WARNING") as logs:
            self.assertEqual(await soon(self.client.result(await self.client.submit(JOBS, 1))), 1)
            with self.assertRaisesRegex(TaskFailed, "no paper"):
                await soon(self.client.result(await self.client.submit(JOBS, "fail")))
        text = "\n".join(logs.output)
        self.assertIn("failed at attempt 1", text)
        return text

    async def check_broken(self, sdk, owner, name):
        with self.subTest(name), mock.patch.object(owner, name, side_effect=RuntimeError("broken")):
            self.assertEqual((await self.run_tasks()).count(f"a call of {sdk} failed"), 1)

    async def test_sentry_gets_a_final_failure(self):
        events = []
        # Without a DSN, nothing is sent.
        sentry_sdk.init("", before_send=lambda event, hint: events.append(event), default_integrations=False)
        self.addCleanup(sentry_sdk.Scope.get_global_scope().set_client, None)
        report_to_sentry()
        self.assertNotIn("Sentry", await self.run_tasks())
        self.assertEqual([event["tags"]["task.queue"] for event in events], [JOBS])

    async def test_a_task_continues_the_sentry_trace_of_its_submitter_or_begins_one(self):
        async def result_of(data, **options):
            return await soon(self.client.result(await self.client.submit(JOBS, data, **options)))

        report_to_sentry()
        own, child = await result_of("parent")
        self.assertEqual(await soon(self.client.result(child)), own)
        self.assertNotEqual(await result_of("trace"), own)
        for attributes in ({"sentry-trace": f"{own}-{'1' * 16}"}, {"traceparent": f"00-{own}-{'1' * 16}-01"}):
            self.assertEqual(await result_of("trace", attributes=attributes), own)

    async def test_the_attributes_of_sentry_make_no_message_too_large(self):
        await self.broker.ctl("topics", "create", "/default/small", "--intent", "task_queue")
        await self.broker.ctl("topics", "configure", "/default/small", "--limit", "max_message_size=600")

        @worker("senders", retries=0)
        async def send(ctx):
            await ctx.submit("small")
            await ctx.spawn("child", "small")
            await ctx.submit_with_ack("small")

        report_to_sentry()
        self.enterContext(mock.patch.object(sentry_sdk, "get_baggage", return_value="b" * 600))
        async with self.client.working(send):
            await soon(self.client.result(await self.client.submit("senders")))

    async def test_a_sentry_trace_that_a_handler_passes_on_stays_beside_opentelemetry(self):
        @worker("senders")
        async def send(ctx):
            return ctx.attributes if ctx.data else await ctx.submit("senders", True, attributes=ctx.attributes)

        report_to_sentry()
        self.enterContext(mock.patch.object(trace, "get_tracer_provider", return_value=TracerProvider(shutdown_on_exit=False)))
        async with self.client.working(send):
            child = await soon(self.client.result(await self.client.submit("senders", attributes={"sentry-trace": "own"})))
            self.assertEqual((await soon(self.client.result(child))).get("sentry-trace"), "own")

    async def test_an_error_of_sentry_fails_no_task(self):
        report_to_sentry()
        for owner, name in ((sentry_sdk.Scope, "fork"), (sentry_sdk, "new_scope"), (sentry_sdk, "capture_exception")):
            await self.check_broken("Sentry", owner, name)

    async def test_an_error_of_opentelemetry_fails_no_task_and_no_submit(self):
        provider = TracerProvider(shutdown_on_exit=False)
        with mock.patch.object(trace, "get_tracer_provider", return_value=provider):
            for owner, name in ((Tracer, "start_span"), (Span, "end"), (propagate, "inject"), (propagate, "extract")):
                await self.check_broken("OpenTelemetry", owner, name)
