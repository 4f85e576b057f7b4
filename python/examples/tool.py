"""A tool that an agent calls like a function, and that runs wherever its workers are.

`remote` keeps the name, signature and docstring, which is all that `function_tool` of the OpenAI Agents SDK and its like read. No
model is asked here: the calls that one would make are written down.
"""

import asyncio
import functools
import inspect
import json

from danube_tasks import Client, Context, NoResponder, RequestFailed, worker
from danube_tasks.testing import local_broker


async def water_level(station: str) -> int:
    """The level of the Danube at a station, in centimetres."""
    return {"Linz": 362, "Passau": 441}[station]


@worker("water_level", concurrency=16)
async def serve_water_level(ctx: Context) -> int:
    return await water_level(**ctx.data)


def remote(client: Client, function, run: str):
    """The same function, called by a request. Cancelling the run cancels its calls."""

    @functools.wraps(function)
    async def call(*arguments, **named):
        bound = inspect.signature(function).bind(*arguments, **named)
        return await client.request(function.__name__, bound.arguments, root=run, timeout=60)

    return call


async def answer(tools, call) -> str:
    """What goes back to the model."""
    try:
        return json.dumps(await tools[call["name"]](**json.loads(call["arguments"])))
    except RequestFailed as error:
        return str(error)
    except NoResponder:
        return "the tool is not available"


async def main() -> None:
    calls = [{"name": "water_level", "arguments": json.dumps({"station": it})} for it in ("Linz", "Atlantis")]
    async with local_broker() as broker, Client(broker.url) as client:
        tools = {"water_level": remote(client, water_level, run="run-7")}
        print(await answer(tools, calls[0]))
        async with client.working(serve_water_level):
            for call in calls:
                print(await answer(tools, call))


asyncio.run(main())
