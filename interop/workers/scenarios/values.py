"""A value arrives as docs/clients/values.md says, or is refused where it is sent.

DANUBE_TEST_ROUNDS is the number of values for each pair of workers, and DANUBE_TEST_SEED is the first seed.
"""

import asyncio
import copy
import itertools
import math
import os

from lab import Package

ROUNDS = int(os.environ.get("DANUBE_TEST_ROUNDS", "6"))
FIRST_SEED = int(os.environ.get("DANUBE_TEST_SEED", "0"))
# An exchange holds a slot of its worker, and needs up to five more.
AT_A_TIME = 12


async def generated_values_arrive_as_they_were_or_are_refused_by_every_route(lab):
    plain, isolated, python = lab.queue, f"{lab.queue}-isolated", f"{lab.queue}-python"
    exact = [] if lab.package.is_python else ["--bigints"]
    processes = [await lab.worker("values", *exact), await lab.worker("values", *exact, "--processes", "1", QUEUE=isolated)]
    pairs = [(plain, isolated), (isolated, plain)]
    typed_pairs = pairs
    if not lab.package.is_python:
        other = copy.copy(lab)
        other.package = Package("python", lab.directory / "python")
        processes.append(await other.worker("values", QUEUE=python))
        pairs = [*pairs, (plain, python), (python, plain)]
        typed_pairs = [(python, plain), (python, isolated)]
    for process in processes:
        await process.prints(" started on ")
    seeds, turns = itertools.count(FIRST_SEED), asyncio.Semaphore(AT_A_TIME)

    async def perform(queue, action, data):
        async with turns:
            try:
                return await lab.client.result(await lab.client.submit(queue, data, attributes={"do": action}))
            except Exception as error:
                error.add_note(f"{action} of {data} on {queue}")
                raise

    async def check(queue, action, data):
        for report in await perform(queue, action, data):
            for route, seen in report["seen"].items():
                lab.test.assertEqual(seen, report["expected"], f"{route}, in {action} of {data} on {queue}")

    await lab.client.schedule(plain, "odd", [math.nan, 2**53 + 1, "\ud800"], every="1s", attributes={"do": "note"})
    for _ in range(0, ROUNDS, AT_A_TIME):
        checks = []
        for _ in range(min(ROUNDS, AT_A_TIME)):
            checks += [check(sender, "exchange", {"seed": next(seeds), "peer": peer}) for sender, peer in pairs]
            checks += [check(queue, "keep", next(seeds)) for queue in (plain, isolated)]
            for sender, peer in typed_pairs * 2:
                data = {"seed": next(seeds), "peer": peer, "is_portable": not lab.package.is_python}
                checks.append(check(sender, "exchange_typed", data))
        await asyncio.gather(*checks)

    for (sender, peer), depth in itertools.product(pairs, (500, 960, 1_200, 100_000)):
        found = await perform(sender, "nest", {"depth": depth, "peer": peer})
        lab.test.assertIn(found, [depth] if depth == 500 else [depth, "refused"])
    scheduled = await lab.recorded("scheduled")
    await lab.client.unschedule(plain, "odd")
    lab.test.assertEqual(scheduled[0]["seen"], ["NaN", "digits 9007199254740993", "text 00d8"])
