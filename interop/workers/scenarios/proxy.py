"""Clients and workers work behind nginx."""

import asyncio

from danube_tasks import TaskFailed
from lab import PATIENCE_S, until
from nginx import Nginx

GRPC = "default_type application/grpc; add_header grpc-status"
JSON = "default_type application/json;"
# One for each first digit of nginx's random request id.
FOREIGN_ANSWERS = [
    "return 400;",
    "return 401;",
    "return 403;",
    "return 404;",
    "return 413;",
    "return 429;",
    "return 502;",
    "return 302 /login;",
    "default_type text/html; return 200 '<html>Sign in</html>';",
    "return 200 '';",
    f"""{JSON} return 200 '{{"status": "ok", "results": ["a"], "messages": ["b"]}}';""",
    f"""{JSON} return 200 '{{"messages": [';""",
    f"""{JSON} return 404 '{{"error": {{"kind": "NoRoute", "message": "no route"}}}}';""",
    f"{GRPC} 12; return 200 '';",
    f"{GRPC} 16; add_header grpc-message 'no session'; return 200 '';",
    f"{GRPC} 5; add_header grpc-message 'no route'; return 200 '';",
]


async def batches_adapt_and_what_the_proxy_refuses_has_a_clear_error(lab):
    nginx = await Nginx(lab).start()
    worker = await lab.worker("proxy", **nginx.variables)
    await _stores_each_once(lab, await _run(lab, "submit", count=600, size=2_000))
    refusals = await _run(lab, "exceed", size=1_500_000)
    lab.test.assertRegex(refusals["submit"], "too large for the proxy nginx")
    lab.test.assertRegex(refusals["missing"], "^Refused: ")

    # The proxy's limit is now below every size that the packages choose.
    await nginx.start("client_max_body_size 200k; keepalive_requests 20;")
    await _stores_each_once(lab, await _run(lab, "submit", count=200, size=2_000))
    tasks = [await lab.client.submit(lab.queue, {"do": "answer", "size": size}) for size in (*[90_000] * 6, 300_000)]
    await nginx.reload("client_max_body_size 200k;")
    for task in tasks[:-1]:
        lab.test.assertEqual(len(await lab.client.result(task)), 90_000)
    with lab.test.assertRaisesRegex(TaskFailed, "too large for the proxy nginx"):
        await lab.client.result(tasks[-1])
    lab.test.assertEqual((await lab.client.get(tasks[-1])).state, "done")
    lab.test.assertTrue(worker.is_running)


async def an_answer_that_is_not_the_brokers_is_waited_out(lab):
    nginx = await Nginx(lab).start("return 404;", forwards=False)
    worker = await lab.worker("proxy", **nginx.variables)
    await worker.prints("answered in its place with HTTP status 404")
    lab.test.assertIn("nginx/", worker.output)

    await nginx.start()
    busy = await lab.client.submit(lab.queue, {"do": "submit", "count": 20, "size": 1, "gate": "submit", "gets": 40})
    ending = await lab.client.submit(lab.queue, {"do": "answer", "size": 1, "gate": "submit"})
    await lab.recorded("waiting", 2)
    locations = "".join(f"location = /{digit:x} {{ {answer} }}" for digit, answer in enumerate(FOREIGN_ANSWERS))
    await nginx.start(f"rewrite ^ /$answer last; {locations}", forwards=False)
    before = len(nginx.requests)
    lab.open_gate("submit")
    await until(lambda: len({line[-1] for line in nginx.requests[before:]}) == len(FOREIGN_ANSWERS))

    await nginx.start()
    await _stores_each_once(lab, await lab.client.result(busy))
    lab.test.assertEqual(await lab.client.result(ending), "x")
    lab.test.assertEqual([record for record in lab.records("failed") if "Timeout" not in record["error"]], [])
    lab.test.assertTrue(worker.is_running)


async def an_address_that_has_never_led_to_a_broker_is_refused(lab):
    nginx = await Nginx(lab).start("return 404;", forwards=False)
    await lab.worker("proxy")
    refusal = await _run(lab, "misdirect", address=nginx.variables["DANUBE_HTTP_ADDR"])
    lab.test.assertIn("answered in its place with HTTP status 404", refusal)


async def a_worker_answers_requests_while_it_sends_more_than_the_proxy_takes_at_once(lab):
    nginx = await Nginx(lab).start()
    worker = await lab.worker("proxy", **nginx.variables)
    await worker.prints(" started on ")

    async def ask():
        for _ in range(14):
            # A request that was held for Python's placeholder would time out, because `deadlines.py` lengthens its stay.
            reply = await lab.client.request(lab.queue, {"do": "answer", "size": 200_000}, timeout=PATIENCE_S)
            lab.test.assertEqual(len(reply), 200_000)

    # A request skips this check for a moment after a reply, which would hide a gap.
    async def probe():
        while not asking.done():
            lab.test.assertTrue((await lab.client._call("ProbeTask", topic=lab.queue)).has_consumers)

    asking = asyncio.create_task(ask())
    lab.stack.callback(asking.cancel)
    await asyncio.gather(asking, probe(), probe())


async def an_idle_worker_outlasts_the_timeouts_of_the_proxy(lab):
    timeouts = ("proxy_read", "proxy_send", "grpc_read", "grpc_send", "client_body", "keepalive")
    nginx = await Nginx(lab).start(" ".join(f"{name}_timeout 1s;" for name in timeouts))
    worker = await lab.worker("proxy", **nginx.variables)
    lab.test.assertEqual(await _run(lab, "answer", size=1), "x")
    before = nginx.timeouts
    await until(lambda: nginx.timeouts > before)
    await nginx.reload()
    lab.test.assertEqual(await _run(lab, "answer", size=2), "xx")
    lab.test.assertTrue(worker.is_running)


async def _run(lab, do, **fields):
    return await lab.client.result(await lab.client.submit(lab.queue, {"do": do, **fields}))


async def _stores_each_once(lab, submitted):
    queue, tasks = submitted["queue"], submitted["tasks"]
    tasks.append(await lab.client.submit(queue))
    lab.test.assertEqual(tasks, [f"{queue}@{offset}" for offset in range(len(tasks))])
