"""The Python side of `python.test.js`: workers when it is imported, and a client when it is run."""

import os
import sys
import time
import unittest
from typing import Any

from danube_tasks import Context, PermanentError, RequestFailed, SyncClient, TaskFailed, worker


@worker("python")
async def act(ctx: Context[Any]) -> Any:
    if ctx.data == "fail":
        raise PermanentError("no paper")
    if ctx.data == "park":
        return ctx.answer if ctx.resumed else await ctx.park("waiting")
    return bytes(2 << 20) if ctx.data == "large" else ctx.data


unstored = worker("unstored", store_result=False)(act.function)


def call_typescript(client: SyncClient) -> None:
    check = unittest.TestCase()
    for value in ({"é😀": [1, 2.5, None]}, "12", "", 0, False, None, b"\xff\x00", b"12"):
        check.assertEqual(client.result(client.submit("typescript", value)), value)
        check.assertEqual(client.request("typescript", value), value)
    with check.assertRaisesRegex(RequestFailed, "PermanentError: no paper"):
        client.request("typescript", "fail")
    for data, error in (("fail", "PermanentError"), ("large", "ResultTooLarge")):
        with check.assertRaises(TaskFailed) as failed:
            client.result(client.submit("typescript", data))
        check.assertEqual(failed.exception.type, error)
    task = client.submit("typescript", "park")
    while client.get(task).state != "parked":
        time.sleep(0.02)
    client.resume(task, {"ok": True})
    check.assertEqual(client.result(task), {"ok": True})


if __name__ == "__main__":
    with SyncClient(sys.argv[1], token=os.environ.get("DANUBE_TOKEN"), ca=os.environ.get("DANUBE_CA")) as connected:
        call_typescript(connected)
