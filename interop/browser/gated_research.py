"""The example's workers, with a model that logs its calls and stops after three words until a file lets it continue."""

import asyncio
from collections.abc import AsyncIterator
from pathlib import Path

import model
from agent import research, search

__all__ = ["research", "search"]

_stream, _search = model.stream, model.search


def _log(call: str) -> None:
    with open("calls", "a") as calls:
        print(call, file=calls)


async def _gated_stream(instruction: str, material: list[str]) -> AsyncIterator[str]:
    _log(instruction)
    words = 0
    async for word in _stream(instruction, material):
        yield word
        words += 1
        while words == 3 and not Path(instruction).exists():
            await asyncio.sleep(0.02)


async def _logged_search(question: str) -> str:
    _log("search")
    return await _search(question)


model.SECONDS_PER_WORD = 0.002
model.stream, model.search = _gated_stream, _logged_search
