"""A consumer for each protocol. It connects, takes and acknowledges `count` messages, and leaves."""

from typing import Any

from ..client import Unavailable
from ..side import Side
from ..story import HOURS_MS
from .topics import Subscription, encoded, offset_in

CREDIT = {"messages": 1000, "bytes": 1 << 20}
WAIT_MS = 60_000


def ranges(messages: list[Any], epoch: int) -> list[Any]:
    return [{"first": message["offset"], "count": 1, "attempt": message["attempt"], "epoch": epoch} for message in messages]


def identity(subscription: Subscription) -> dict[str, str]:
    return {"subscription": subscription.name, "consumer_name": "reader", "type": subscription.type.upper()}


def some(messages: list[Any]) -> list[Any]:
    if not messages:
        raise Unavailable("a ready message has not been delivered")
    return messages


def native_stream(side: Side, subscription: Subscription, count: int, **options: Any) -> list[Any]:
    messages: list[Any] = []
    with side.deployment.owner_of(subscription.topic).stream("Stream/Session") as stream:
        stream.send(
            open_consumers=[{"consumer": 1, "concurrency": 4, **identity(subscription), **options}],
            joins=[{"consumer": 1, "topics": [subscription.topic]}],
            credits=[{"consumer": 1, **CREDIT}],
        )
        # Closing the consumer before it has joined could cancel the join, and so leave its key filters unknown.
        has_joined = False
        while not has_joined or len(messages) < count:
            response = stream.receive("joined", "deliveries")
            has_joined = has_joined or bool(response.get("joined"))
            for batch in response.get("deliveries", []):
                messages += batch["messages"]
                stream.send(
                    settles=[{"queue": batch["queue"], "id": len(messages), "acks": ranges(batch["messages"], batch["epoch"])}]
                )
        stream.send(close_consumers=[{"consumer": 1}])
        stream.receive("consumers_closed")
    return messages


def plain_stream(side: Side, subscription: Subscription, count: int, **options: Any) -> list[Any]:
    """A consumer of the native protocol that is not a worker."""
    return native_stream(side, subscription, count, concurrency=0, **options)


def attached_over_http(side: Side, subscription: Subscription, count: int) -> list[Any]:
    path = f"/topics{subscription.topic}"
    request = {"subscription": subscription.name, "consumer": "reader", "type": subscription.type}
    handle = side.client.http("POST", f"{path}:attach", request)["handle"]
    messages: list[Any] = []
    while len(messages) < count:
        request = {"handle": handle, "received": len(messages), "max": 100, "wait_ms": WAIT_MS}
        batch = some(side.client.http("POST", f"{path}:receive", request)["messages"])
        side.client.http("POST", "/settle", {"ack": [message.pop("receipt") for message in batch]})
        messages += [{**message, "offset": offset_in(message["id"])} for message in batch]
    side.client.http("POST", f"{path}:receive", {"handle": handle, "close": True})
    return messages


def settle_over_grpc(side: Side, batch: list[Any]) -> list[Any]:
    side.client.rpc("Queues/Settle", settlements=[{"receipt": message.pop("receipt"), "ack": {}} for message in some(batch)])
    return [{**message.pop("id"), **message} for message in batch]


def attached_over_grpc(side: Side, subscription: Subscription, count: int) -> list[Any]:
    handle = side.client.rpc("Queues/Attach", topic=subscription.topic, **identity(subscription))["handle"]
    request = {"topic": subscription.topic, "handle": handle}
    messages: list[Any] = []
    while len(messages) < count:
        response = side.client.rpc("Queues/Receive", **request, received=len(messages), max=100, wait_ms=WAIT_MS)
        messages += settle_over_grpc(side, response["messages"])
    side.client.rpc("Queues/Receive", **request, close=True)
    return messages


def pull_over_grpc(side: Side, subscription: Subscription, count: int) -> list[Any]:
    side.client.rpc("Queues/FindReady", topics=[subscription.topic], subscription=subscription.name)
    request = {**subscription.arguments, "worker": "worker"}
    messages: list[Any] = []
    while len(messages) < count:
        messages += settle_over_grpc(side, side.client.rpc("Queues/Pull", **request, max=100, wait_ms=WAIT_MS)["messages"])
    side.client.rpc("Queues/Pull", **request, leave=True)
    return messages


def upstream(side: Side, subscription: Subscription, count: int) -> list[Any]:
    """Also saves a checkpoint for the last message, and fails it once."""
    client = side.client
    request = {"topic_name": subscription.topic, "subscription": subscription.name, "consumer_name": "reader"}
    consumer = client.rpc("ConsumerService/Subscribe", **request, subscription_type="Failover")
    messages: list[Any] = []
    with client.stream("ConsumerService/ReceiveMessages") as stream:
        stream.send(consumer_id=consumer["consumer_id"])
        stream.half_close()
        while len(messages) <= count:
            message = stream.receive("msg_id")
            messages.append({**message, "offset": message["msg_id"]["topic_offset"]})
            delivery = {"msg_id": message["msg_id"], "subscription_name": subscription.name}
            if len(messages) == count:
                client.rpc("ConsumerService/ExtendVisibility", **delivery, extension_ms=HOURS_MS)
                client.rpc("ConsumerService/ReportProgress", **delivery, checkpoint=encoded("half"))
                client.rpc("ConsumerService/Nack", **delivery, reason="once more")
            else:
                client.rpc("ConsumerService/Ack", **delivery)
    return messages


CONSUMERS = {
    each.__name__: each for each in [native_stream, plain_stream, attached_over_http, attached_over_grpc, pull_over_grpc]
}
