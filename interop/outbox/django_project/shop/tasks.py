import json
import os
import sys
import time
from importlib import import_module
from typing import Any

import django
from asgiref.sync import sync_to_async
from danube_tasks import current_task
from danube_tasks.django import current_context
from django.conf import settings
from django.db import connection

api = import_module("django.tasks" if django.VERSION >= (6, 0) else "django_tasks")
signals = import_module(f"{api.__name__}.signals")


class OutOfStock(Exception):
    pass


def record(signal: Any, sender: type, task_result: Any, **_: Any) -> None:
    name = next(name for name in ("enqueued", "started", "finished") if getattr(signals, f"task_{name}") is signal)
    error = sys.exc_info()[0]
    event = [task_result.id, name, sender.__name__, task_result.status, task_result.attempts, error and error.__name__]
    with (settings.HOME / "signals").open("a") as file:
        file.write(json.dumps(event) + "\n")
    if name != "enqueued" and task_result.args == ["break the receiver"]:
        raise RuntimeError("a receiver has failed")


for each in (signals.task_enqueued, signals.task_started, signals.task_finished):
    each.connect(record)


def undeclared() -> None:
    (settings.HOME / "trapped").touch()


@api.task
def echo(*args: Any, **kwargs: Any) -> Any:
    return args, kwargs


@api.task
def nothing() -> None:
    pass


@api.task
def fail(how: str) -> Any:
    if how == "raise":
        raise OutOfStock("no more tea")
    if how == "exit":
        sys.exit(3)
    return object() if how == "object" else "x" * (1 << 20)


@api.task
def query() -> bool:
    """Returns whether it has found its thread's connection closed."""
    was_closed = connection.connection is None
    with connection.cursor() as cursor:
        cursor.execute("SELECT 1")
    return was_closed


@api.task(takes_context=True)
async def chain(context: Any) -> dict[str, Any]:
    await sync_to_async(query.func)()
    child = await echo.aenqueue("from a task")
    return {"id": context.task_result.id, "child": child.id}


@api.task(takes_context=True)
def flaky(context: Any, failures: int, how: str = "raise") -> dict[str, Any]:
    if context.attempt <= failures:
        if how == "die":
            os._exit(9)
        raise OutOfStock(f"attempt {context.attempt}")
    result = context.task_result
    return {"errors": [error.exception_class_path for error in result.errors], "workers": result.worker_ids}


@api.task
def wait_for(name: str) -> None:
    deadline = time.monotonic() + 90
    while not (settings.HOME / name).exists() and time.monotonic() < deadline:
        time.sleep(0.02)


def charge(order: str) -> str:
    query.func()
    with (settings.HOME / order).open("a") as file:
        file.write("charged\n")
    return "receipt"


@api.task
def fulfil(order: str) -> list[Any]:
    ctx = current_context()
    return [ctx.step("charge", charge, order), ctx.wait("shipped")]


@api.task
def gather(parcels: list[int]) -> list[int]:
    ctx = current_context()
    if len(parcels) == 2:
        return parcels
    return ctx.continue_with({**ctx.data, "args": [[*parcels, ctx.wait("shipped")]]})


@api.task
async def fulfil_async(order: str) -> list[Any]:
    ctx = current_task()
    return [await ctx.step("charge", sync_to_async(charge), order), await ctx.wait("shipped")]
