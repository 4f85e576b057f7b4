"""Middleware, traces, Sentry and logs follow a task."""

import copy
import re
import signal
from pathlib import Path

from danube_tasks import TaskFailed
from lab import PATIENCE_S, Package
from long_deadlines import EXIT

PAGE = Path(__file__).resolve().parents[3] / "docs/clients/observability.md"
TRACE, SPAN = "a" * 32, "b" * 16
# With this, a message is too large for the topic `-small`.
CONTEXT = {"traceparent": f"00-{TRACE}-{SPAN}-01", "tracestate": f"a={'x' * 240},b={'x' * 240}"}


async def middleware_logs_and_the_trace_context_need_no_sdk(lab):
    worker = await lab.worker("instrumented")
    await _check_handler_middleware(lab, worker)
    for message in await _check_submit_middleware(lab):
        lab.test.assertEqual({name: message.attributes[name] for name in CONTEXT}, CONTEXT)


async def sentry_gets_each_final_failure_once(lab):
    lab.long_deadlines |= {EXIT}
    worker = await lab.worker("instrumented", "--grace", "0s", TRACES="1", SENTRY="1")
    expected = {await _fails(lab, "-slow", None): ("TimeoutError", "2")}
    expected |= await _check_handler_middleware(lab, worker)
    await _check_submit_middleware(lab)
    parked = await lab.client.submit(lab.queue, "park")
    await lab.reaches(parked, "parked")
    cancelled = await lab.client.submit(f"{lab.queue}-async", "hang")
    await lab.recorded("hanging")
    await lab.client.cancel(cancelled)
    interrupted = await lab.client.submit(f"{lab.queue}-async", "hang")
    await lab.recorded("hanging", 2)
    await _stop(lab, worker)
    _check_events(lab, expected)
    for span in lab.records("span"):
        task, error = span["attributes"].get("messaging.message.id"), span["attributes"].get("error.type")
        if task in (*expected, parked, cancelled, interrupted):
            lab.test.assertEqual(error, expected[task][0] if task in expected else None)


async def child_processes_have_middleware_logs_traces_and_sentry(lab):
    lab.long_deadlines |= {EXIT}
    worker = await lab.worker("instrumented", "--processes", "1", TRACES="1", SENTRY="1")
    # This comes first, because a child that is killed loses what it has not sent.
    expected = {await _fails(lab, "-crash", None): ("WorkerCrashed", "1")}
    expected |= await _check_handler_middleware(lab, worker)
    messages = await _check_submit_middleware(lab)
    await _stop(lab, worker)
    _check_events(lab, expected)
    spans = {span["id"]: span for span in lab.records("span")}
    for message in messages:
        send = spans[message.attributes["traceparent"].split("-")[2]]
        lab.test.assertEqual((send["trace"], spans[send["parent"]]["parent"]), (TRACE, SPAN))
        lab.test.assertNotEqual(send["pid"], worker.pid)


async def one_trace_passes_through_attempts_parks_retries_subtasks_and_languages(lab):
    lab.long_deadlines |= {EXIT}
    test, client, queue = lab.test, lab.client, lab.queue
    python = copy.copy(lab)
    python.package = Package("python", lab.directory / "python")
    workers = [await python.worker("instrumented_peer"), await lab.worker("instrumented:act", TRACES="1")]
    task = await client.result(await client.submit(f"{queue}-peer", "begin"), timeout=PATIENCE_S)
    await lab.reaches(task, "parked")
    await client.resume(task)
    await lab.reaches(task, "dead_lettered")
    lab.open_gate("fixed")
    await lab.broker.ctl("tasks", "retry", task)
    test.assertEqual(await client.result(task, timeout=PATIENCE_S), "requested")
    for offset in (1, 2):
        await lab.reaches(f"{queue}-peer@{offset}", "done")
    explicit, published = await _messages(lab, "-out", 2)
    for worker in workers:
        await _stop(lab, worker)

    spans = lab.records("span")
    test.assertEqual(len({span["trace"] for span in spans}), 1)

    def below(parent):
        return [span for span in spans if span["parent"] == parent]

    [root] = below(None)
    [send] = below(root["id"])
    system = {"messaging.system": "danube", "messaging.system.name": "danube"}
    message = {**system, "messaging.destination.name": queue, "messaging.message.id": task}
    test.assertEqual((send["name"], send["kind"]), (f"send {queue}", "PRODUCER"))
    test.assertEqual(send["attributes"], {**message, **_operation("send")})
    attempts = below(send["id"])
    test.assertEqual([span["is_error"] for span in attempts], [True, False, True, False])
    test.assertEqual([span["attributes"]["messaging.danube.delivery.attempt"] for span in attempts], [1, 2, 2, 1])
    for span in attempts:
        test.assertEqual((span["name"], span["kind"], span["links"]), (f"process {queue}", "CONSUMER", [send["id"]]))
    own = {"messaging.destination.subscription.name": "workers", "messaging.danube.delivery.attempt": 1}
    test.assertEqual(attempts[0]["attributes"], {**message, **_operation("process"), **own, "error.type": "ValueError"})

    copied, detached, custom, publish, request = below(attempts[-1]["id"])
    for span in (copied, detached, request):
        test.assertEqual((span["name"], span["kind"]), (f"send {queue}-peer", "PRODUCER"))
        test.assertEqual([child["name"] for child in below(span["id"])], [f"process {queue}-peer"])
    test.assertEqual((custom["kind"], custom["links"]), ("CLIENT", ["e" * 16]))
    test.assertEqual(explicit.attributes["traceparent"], f"00-{'e' * 32}-{'e' * 16}-01")
    test.assertEqual(published.attributes["traceparent"].split("-")[1:3], [root["trace"], publish["id"]])
    test.assertEqual(publish["attributes"], {**send["attributes"], **_destination(published)})


async def the_code_of_the_observability_page_runs(lab):
    lab.long_deadlines |= {EXIT}
    language = "python" if lab.package.is_python else "js"
    code = "\n".join(re.findall(rf"(?ms)^```{language}\n(.*?)^```", PAGE.read_text()))
    # Sentry would import every framework that other tests have installed, which takes many seconds of CPU time.
    code = code.replace("sentry_sdk.init()", "sentry_sdk.init(auto_enabling_integrations=False)")
    if lab.package.is_python:
        code += "\nimport deadlines\ndeadlines.lengthen()\n"
    (lab.package.home / f"observability_page{lab.package.extension}").write_text(code.replace('"reports"', f'"{lab.queue}"'))
    worker = await lab.worker("observability_page", SENTRY_DSN="")
    task = await lab.client.submit(lab.queue, ["north"], attributes={"tenant": "acme", **CONTEXT})
    [subtask] = await lab.client.result(task, timeout=PATIENCE_S)
    await lab.client.result(subtask, timeout=PATIENCE_S)
    await _stop(lab, worker)
    lab.test.assertRegex(worker.output, rf"{subtask}\b.*report for acme")
    lab.test.assertIn(TRACE, worker.output)


async def _check_handler_middleware(lab, worker):
    """Returns the error type and the attempt of each task that has failed."""
    test, failed = lab.test, {}
    for suffix in ("", "-async"):
        task = await lab.client.submit(lab.queue + suffix, "recover", attributes={"tenant": "acme"})
        test.assertEqual(await lab.client.result(task, timeout=PATIENCE_S), "acme")
        test.assertEqual([each["result"] for each in lab.records("returned") if each["task"] == task], ["acme"])
        test.assertEqual([each["attempt"] for each in lab.records("log") if each["task"] == task], [1, 2])
        if lab.package.is_python:
            await worker.prints(f"WARNING [{task} attempt 2] performing")
        replaced = await _fails(lab, suffix, "replace")
        test.assertEqual([each["type"] for each in lab.records("raised") if each["task"] == replaced], ["PermanentError"])
        failed[replaced] = ("PermanentError", "1")
        for _ in range(2):
            failed[await _fails(lab, suffix, "fail")] = ("ValueError", "2")
    test.assertEqual({each["task"] for each in lab.records("log") if each["text"] == "outside"}, {None})
    return failed


async def _check_submit_middleware(lab):
    """Returns a task and a message that a handler has sent within `CONTEXT`."""
    test = lab.test
    await lab.broker.ctl("topics", "create", f"{lab.queue}-small", "--intent", "task_queue")
    await lab.broker.ctl("topics", "configure", f"{lab.queue}-small", "--limit", "max_message_size=400")
    task = await lab.client.submit(lab.queue, "send", attributes=CONTEXT)
    test.assertEqual(await lab.client.result(task, timeout=PATIENCE_S), "not here")
    messages = await _messages(lab, "-out", 2)
    [small] = await _messages(lab, "-small", 1)
    sent = [(each["method"], each["result"]) for each in lab.records("sent")]
    test.assertEqual(sent, [("submit", messages[0].id), ("publish", messages[1].id), ("publish", small.id), ("schedule", None)])
    test.assertEqual([message.attributes["method"] for message in messages], ["submit", "publish"])
    test.assertEqual([message.attributes["x-danube-priority"] for message in messages], ["urgent", "urgent"])
    test.assertEqual((small.attributes["method"], small.attributes.get("traceparent")), ("publish", None))
    [fired] = await _messages(lab, "-fired", 1)
    await lab.client.unschedule(f"{lab.queue}-fired", "pulse")
    test.assertEqual((fired.attributes["method"], fired.attributes.keys() & CONTEXT), ("schedule", set()))
    return messages


def _check_events(lab, expected):
    events = [each["event"] for each in lab.records("sentry")]
    lab.test.assertCountEqual([event.get("tags", {}).get("task.id", event) for event in events], expected)
    for event in events:
        tags = dict(event["tags"])
        task, error = tags.pop("task.id"), event["exception"]["values"][-1]
        lab.test.assertEqual((error["type"], tags.pop("task.attempt")), expected[task])
        lab.test.assertEqual(tags.pop("task.queue"), task.partition("@")[0])
        # The handler's own tag, and that of no other task.
        is_raised = error["type"] in ("ValueError", "PermanentError")
        lab.test.assertEqual((tags, "stacktrace" in error), ({task: "seen"} if is_raised else {}, is_raised))
        lab.test.assertFalse(event.get("fingerprint"))


async def _fails(lab, suffix, data):
    task = await lab.client.submit(lab.queue + suffix, data)
    with lab.test.assertRaises(TaskFailed):
        await lab.client.result(task, timeout=PATIENCE_S)
    return task


async def _messages(lab, suffix, count):
    async with lab.client.subscribe(lab.queue + suffix, "workers", start="earliest") as subscription:
        messages = [await subscription.receive(timeout=PATIENCE_S) for _ in range(count)]
    return sorted(messages, key=lambda message: message.offset)


async def _stop(lab, worker):
    worker.send(signal.SIGTERM)
    lab.test.assertEqual(await worker.ended(), 0)


def _operation(name):
    return {"messaging.operation.name": name, "messaging.operation.type": name}


def _destination(message):
    return {"messaging.destination.name": message.topic, "messaging.message.id": message.id}
