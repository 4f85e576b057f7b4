"""The calls of a producer and a worker on one queue."""

from collections.abc import AsyncIterator, Iterable
from typing import Any

from danube_tasks._errors import Away

from .rpc import QUEUES, TASKS, Connection, new_request, retry

SUBSCRIPTION = "workers"
BATCH_LEN = 1_000
#: Longer than any run, so that no lease expires during a stall.
LEASE_MS = 3_600_000
#: The gRPC codes RESOURCE_EXHAUSTED and UNAVAILABLE.
TRANSIENT_CODES = {8, 14}


class TaskQueue:
    def __init__(self, name: str) -> None:
        self.name = name
        self.next_sequence = 1

    async def publish(self, connection: Connection, payloads: Iterable[bytes], **fields: object) -> list[int]:
        """Stores each payload once, in a message with these fields, and returns the offsets."""
        method = f"{QUEUES}/Publish"
        request = new_request(method, topic=self.name, producer="scale", sequence=self.next_sequence)
        for payload in payloads:
            request.messages.add(payload=payload, **fields)
        self.next_sequence += len(request.messages)

        async def attempt() -> list[int]:
            offsets = []
            for result in (await connection.send(method, request)).results:
                if result.code:
                    assert result.code in TRANSIENT_CODES, result.error
                    raise Away(result.error)
                offsets.append(result.id.offset)
            return offsets

        return await retry(attempt)

    async def pull(self, connection: Connection, count: int = 1) -> list[Any]:
        """Waits for a task, and leases up to `count`."""

        async def attempt() -> list[Any]:
            response = await connection.call(
                f"{QUEUES}/Pull", topic=self.name, subscription=SUBSCRIPTION, max=count, wait_ms=5_000, lease_ms=LEASE_MS
            )
            if not response.messages:
                raise Away(f"{self.name} delivers no task")
            return list(response.messages)

        return await retry(attempt)

    async def read(self, connection: Connection) -> AsyncIterator[Any]:
        """Yields the stored messages."""
        position: dict[str, int] = {"earliest": True}
        while True:
            page = await connection.call(f"{QUEUES}/Read", topic=self.name, max=BATCH_LEN, **{"from": position})
            if not page.messages:
                return
            for stored in page.messages:
                yield stored
            position = {"offset": page.next}

    async def depth(self, connection: Connection) -> Any:
        """Waits until the counts are exact, and returns them."""

        async def attempt() -> Any:
            response = await connection.call(f"{TASKS}/GetDepth", topic=self.name)
            if response.unknown_partitions or response.depth.is_estimate:
                raise Away(f"the depth of {self.name} is not known")
            return response.depth

        return await retry(attempt)

    async def steps(self, connection: Connection, offset: int) -> list[bytes]:
        """Returns the values in a task's step log."""
        response = await connection.call(f"{TASKS}/ReadSteps", task=f"{self.name}@{offset}")
        return [entry.value for entry in response.entries]


async def settle(connection: Connection, leased: Any, **action: object) -> None:
    """Applies one settlement. One that is stale has been applied by an attempt whose response was lost."""

    async def attempt() -> None:
        response = await connection.call(f"{QUEUES}/Settle", settlements=[{"receipt": leased.receipt, **action}])
        for refusal in response.refusals.values():
            assert refusal.type == "Busy", refusal.message
            raise Away(refusal.message)

    await retry(attempt)
