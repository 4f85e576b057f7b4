"""A child process's proxy for a lease that the supervisor holds.

It needs no change when `Lease` grows: it has a copy of each public attribute with a plain value, and forwards each public
coroutine method whose arguments and result can be pickled.
"""

import inspect
from collections.abc import Awaitable, Callable
from typing import Any

from .._lease import Lease
from .._wire import Message, Settle
from .channel import Call

_PLAIN = frozenset([bool, int, float, str, bytes, dict, type(None)])


def snapshot(lease: Lease) -> dict[str, Any]:
    fields = {name: value for name, value in vars(lease).items() if name[0] != "_" and type(value) in _PLAIN}
    fields["message"] = lease.message.SerializeToString()
    return fields


async def perform(lease: Lease, call: Call) -> Any:
    """Carries out a child's call in the supervisor."""
    if call.method == "say":
        settlement, size = call.arguments
        return await lease.say(lambda settle: settle.MergeFromString(settlement), size)
    return await getattr(lease, call.method)(*call.arguments, **call.named)


class RemoteLease:
    """A proxy that passes each method's name and arguments to `forward`. As on a `Lease`, the methods run on the I/O thread."""

    def __init__(self, fields: dict[str, Any], forward: Callable[..., Awaitable[Any]]) -> None:
        vars(self).update(fields)
        self.message = Message.FromString(fields["message"])
        self._forward = forward

    def __getattr__(self, name: str) -> Callable[..., Awaitable[Any]]:
        if name[0] == "_" or not inspect.iscoroutinefunction(getattr(Lease, name, None)):
            raise AttributeError(f"a lease in a child process has no {name!r}")

        async def method(*arguments: Any, **named: Any) -> Any:
            return await self._forward(name, *arguments, **named)

        return method

    async def say(self, add: Callable[[Any], object], size: int = 0) -> None:
        settle = Settle()
        add(settle)
        await self._forward("say", settle.SerializeToString(), size)
