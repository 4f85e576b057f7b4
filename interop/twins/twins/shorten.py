"""Shortens a failed story. Disturbances are slow, so each round tries many shorter stories side by side."""

import random
from collections.abc import Callable, Iterator
from dataclasses import replace
from itertools import chain

from .story import Step
from .wave import Failure, Script

Chapters = list[list[Step]]
Replay = Callable[[list[Script], list[str]], list[Failure]]
RANDOM_VARIANTS = 24


def with_fewer_disturbances(chapters: Chapters) -> Iterator[Chapters]:
    """Yields the same steps, begun later and ended earlier, so that they meet at most two disturbances."""
    yield [list(chain(*chapters))]
    for count in (1, 2):
        for first in range(len(chapters) - count):
            before = list(chain(*chapters[: first + 1]))
            after = list(chain(*chapters[first + count :]))
            yield [*[[]] * first, before, *chapters[first + 1 : first + count], after]


def with_fewer_steps(chapters: Chapters, generator: random.Random) -> Iterator[Chapters]:
    """Yields variants that keep the first step and the last, and lack some steps or all steps of some operations."""
    steps = list(chain(*chapters))[1:-1]
    operations = sorted({step.operation for step in steps})
    for number in range(RANDOM_VARIANTS if steps else 0):
        share = generator.choice([0.1, 0.3, 0.5, 0.7])
        if number % 2:
            removed = generator.sample(steps, max(1, int(share * len(steps))))
        else:
            names = generator.sample(operations, max(1, int(share * len(operations))))
            removed = [step for step in steps if step.operation in names]
        yield [[step for step in chapter if step not in removed] for chapter in chapters]


def trimmed(failure: Failure) -> Failure:
    """Leaves out the disturbances before the story's first step."""
    first = next(number for number, chapter in enumerate(failure.script.chapters) if chapter)
    script = replace(failure.script, chapters=failure.script.chapters[first:])
    return replace(failure, script=script, disturbances=failure.disturbances[first:])


def size(failure: Failure) -> tuple[int, int]:
    return len(failure.disturbances), sum(map(len, failure.script.chapters))


def shorten(failure: Failure, replay: Replay, rounds: int) -> Failure:
    generator = random.Random(failure.script.seed)
    for _ in range(rounds):
        chapters = failure.script.chapters
        variants = [*with_fewer_disturbances(chapters), *with_fewer_steps(chapters, generator)]
        failures = replay([replace(failure.script, chapters=variant) for variant in variants], failure.disturbances)
        shortest = min([failure, *(trimmed(each) for each in failures if each.symptom == failure.symptom)], key=size)
        if shortest is failure:
            break
        failure = shortest
    return failure
