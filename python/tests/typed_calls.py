"""Right and wrong calls, for mypy. It reports a `type: ignore` that is not needed, so each marks a call that it refuses."""

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, Literal, Protocol, TypedDict, assert_type

from danube_tasks import (
    Child,
    ChildFailed,
    Client,
    Context,
    Queue,
    Retry,
    Signal,
    SyncClient,
    SyncContext,
    TaskId,
    Worker,
    named,
    outbox,
    run,
    step,
    worker,
    workflow,
)
from danube_tasks.testing import TestContext


@dataclass
class Email:
    to: str


@dataclass
class Receipt:
    host: str


class Order(TypedDict):
    size: Literal["small", "large"]
    prices: list[float]


class HasId(Protocol):
    id: str


emails = Queue[Email, Receipt]("emails")


@worker("emails", retries=3)
async def send(ctx: Context[Email]) -> Receipt:
    raise Retry(delay="30")


@worker("orders")
def order(ctx: SyncContext[Order]) -> list[int]:
    assert_type(ctx.submit(send, Email("a")), TaskId[Receipt])
    assert_type(ctx.request(send, Email("a"), timeout=1), Receipt)
    ctx.submit(send, 1)  # type: ignore[arg-type]
    return []


@worker("ticks")
async def tick(ctx: Context[None]) -> None:
    assert_type(ctx.is_last_attempt, bool)
    assert_type(await ctx.submit(emails, Email("a")), TaskId[Receipt])
    assert_type(await ctx.request(emails, Email("a")), Receipt)
    await ctx.submit(send, 1)  # type: ignore[arg-type]
    await ctx.request(send)  # type: ignore[arg-type]


@worker("loose")
async def loose(ctx: Context[Email | None]) -> dict[str, Any]:
    return {}


@worker("bare")
def bare(ctx: Context) -> int:
    return 1


@worker("unannotated")
def unannotated(ctx):  # type: ignore[no-untyped-def]
    return 1


@worker("structural")
def structural(ctx: HasId) -> str:
    return ctx.id


@worker(emails, concurrency=2)
async def implemented(ctx: Context[Email]) -> Receipt:
    return Receipt(ctx.data.to)


@worker(emails)
def implemented_blocking(ctx: SyncContext[Email]) -> Receipt:
    return Receipt(ctx.data.to)


@worker(emails)  # type: ignore[arg-type]
async def takes_another_type(ctx: Context[int]) -> Receipt:
    return Receipt("")


@worker(emails)  # type: ignore[arg-type]
async def returns_another_type(ctx: Context[Email]) -> int:
    return 1


async def right(client: Client, stored: str) -> None:
    task = await client.submit(send, Email("a"), priority="high")
    assert_type(await client.result(task, timeout=1), Receipt)
    assert_type(await client.result(TaskId(stored, emails)), Receipt)
    assert_type(await client.submit(implemented, Email("a")), TaskId[Receipt])
    assert_type(await client.request(order, {"size": "small", "prices": [1]}), list[int])
    assert_type(await client.request(tick), None)
    assert_type(await client.request(loose), dict[str, Any])
    assert_type(await client.request(bare, object()), int)
    assert_type(await client.request(unannotated, 1), Any)
    assert_type(await client.request(structural), str)
    await client.schedule(emails, "daily", Email("a"), every="1d")
    await client.schedule(tick, "daily", cron="0 0 * * *")
    await client.unschedule(tick, "daily")
    await client.cancel(task)


async def wrong(client: Client) -> None:
    await client.submit(send, Receipt("a"))  # type: ignore[arg-type]
    await client.submit(send)  # type: ignore[arg-type]
    await client.submit(send, None)  # type: ignore[arg-type]
    await client.submit(emails, {"to": "a"})  # type: ignore[arg-type]
    await client.submit(loose, 1)  # type: ignore[arg-type]
    await client.submit(order, {"size": "huge", "prices": []})  # type: ignore[arg-type]
    await client.submit(send, Email("a"), prio="high")  # type: ignore[call-overload]
    await client.request(send, 1)  # type: ignore[arg-type]
    await client.schedule(send, "daily", every="1d")  # type: ignore[arg-type]


def blocking(client: SyncClient) -> None:
    assert_type(client.result(client.submit(send, Email("a"))), Receipt)
    assert_type(client.request(emails, Email("a")), Receipt)
    assert_type(client.submit("emails", 1), str)
    client.submit(send, 1)  # type: ignore[arg-type]
    client.submit(send)  # type: ignore[arg-type]
    client.schedule(send, "daily", 1, every=1)  # type: ignore[arg-type]


async def without_declared_types(client: Client, handler: Callable[[Any], Any]) -> None:
    task = await client.submit("emails", {"any": "thing"})
    assert_type(task, str)
    assert_type(await client.result(task, result_type=Receipt), Any)
    assert_type(await client.request("emails", timeout=1, result_type=Receipt), Any)
    one: Worker = send
    one = worker("jobs")(handler)
    inferred = [send, order, tick]
    by_name = {"send": send, "order": order}
    run(one, *inferred, *by_name.values())
    print([each.topic for each in inferred], await send(TestContext(Email("a"))))


def receipt_of(email: Email) -> Receipt:
    return Receipt(email.to)


async def fetch(url: str, *, retries: int = 0) -> dict[str, Any]:
    return {}


async def steps(ctx: Context[str], blocking: SyncContext[str]) -> None:
    assert_type(await ctx.step("plain", receipt_of, Email("a")), Receipt)
    assert_type(await ctx.step("async", fetch, "url", retries=1), dict[str, Any])
    assert_type(await ctx.step("lambda", lambda: fetch("url")), dict[str, Any])
    assert_type(await ctx.wait("approval", value_type=bool), bool)
    assert_type(await ctx.wait("email", timeout="1d", default=None, value_type=Email), Email | None)
    assert_type(await ctx.wait_any(["a", "b"], timeout=1, default=None), Signal | None)
    assert_type(await ctx.join(await ctx.spawn("one", send, Email("a"))), Receipt)
    children = await ctx.spawn_many("many", emails, [Email("a")], priority="high")
    assert_type(children, list[Child[Receipt]])
    assert_type(await ctx.join(children, return_errors=True), list[Receipt | ChildFailed])
    assert_type(await TestContext(Email("a")).run(send), Receipt)
    assert_type(await ctx.step("once", step(retries=0)(fetch), "url"), dict[str, Any])
    assert_type((await ctx.race(ctx.wait("email", value_type=Email), ctx.sleep("nap", 1))).value, Email | None)
    await ctx.defer("undo", send, Email("a"), on=("failed", "cancelled"))
    await ctx.defer("wrong", send, 1)  # type: ignore[arg-type]
    await ctx.step("wrong", fetch, 1)  # type: ignore[arg-type]
    await ctx.spawn("wrong", send, 1)  # type: ignore[arg-type]
    await ctx.spawn_many("wrong", send, [1])  # type: ignore[list-item]
    await ctx.submit_with_ack(send, 1)  # type: ignore[arg-type]

    assert_type(blocking.step("async", fetch, "url"), dict[str, Any])
    assert_type(blocking.wait("approval", value_type=bool), bool)
    assert_type(blocking.join(blocking.spawn_many("many", send, [Email("a")])), list[Receipt])
    blocking.step("wrong", receipt_of)  # type: ignore[call-arg]
    blocking.spawn("wrong", send, 1)  # type: ignore[arg-type]


async def through_the_outbox(connection: object) -> None:
    assert_type(outbox.submit(connection, send, Email("a"), delay="10 min", track=True), str)
    assert_type(await outbox.asubmit(connection, emails, Email("a")), str)
    assert_type(outbox.task_id(connection, outbox.submit(connection, "emails", 1)), str | None)
    outbox.submit(connection, send, 1)  # type: ignore[arg-type]
    await outbox.asubmit(connection, emails, 1)  # type: ignore[arg-type]


async def sessions(client: Client, blocking: SyncClient, ctx: Context[Email], sync_ctx: SyncContext[Email]) -> Receipt:
    assert_type(await client.submit(send, Email("a"), task_name="a", restart=True), TaskId[Receipt])
    assert_type(await client.result(send.named("a")), Receipt)
    assert_type(blocking.result(named(emails, "a")), Receipt)
    assert_type(await client.signal(send.named("a"), "go", start=Email("a"), key="k", id="1"), TaskId[Receipt])
    blocking.signal(named("emails", "a"), "go", start=1)
    blocking.cancel(emails.named("a"))
    await client.signal(send.named("a"), "go", start=1)  # type: ignore[arg-type]
    await client.signal("emails@1", "go", start=1)  # type: ignore[call-overload]
    await ctx.spawn("a", "emails", task_name="a")  # type: ignore[call-overload]
    if sync_ctx.should_continue():
        return sync_ctx.continue_with(1)  # type: ignore[arg-type]
    return await ctx.continue_with(Email("b"))


async def session_without_result(ctx: Context[int]) -> None:
    return await ctx.continue_with(1)


workflow("orders", on_error="hold")
workflow("orders", on_error="park")  # type: ignore[call-overload]
worker("orders", on_error="hold")  # type: ignore[call-overload]
