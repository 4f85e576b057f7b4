"""Generates the cases of each family: a workflow, and the edits of its deploys."""

import random
from collections.abc import Iterator
from dataclasses import dataclass, replace

from .edits import CONVERSIONS, HARMLESS_EDITS, PATCHES, RANDOM_EDITS, SAFE_EDITS, STRICT_EDITS, Edit, random_edit
from .programs import RETRIES, SHARED_NAMES, Block, Generator, Node, walk

ORDINARY_FAMILIES = (
    "unchanged",
    "unordered sets",
    "own names",
    "repeated names",
    "harmless edits",
    "nested branches",
    "patches",
    "patch crash points",
    "steps and tasks",
)
STRICT_FAMILIES = (
    "strict unchanged",
    "strict edits",
    "strict crash points",
    "strict harmless edits",
    "strict takeovers",
    "strict closures",
)
FAMILIES = ORDINARY_FAMILIES + STRICT_FAMILIES


@dataclass(frozen=True)
class Case:
    family: str
    seed: str
    """Decides the crashes, the delays, and the times of the deploys."""
    program: Block
    deploys: tuple[tuple[Edit, ...], ...] = ()
    accepts: bool = False
    """Whether the operator accepts a change that holds the task, or rolls it back."""
    first_crash: int | None = None
    """The number of crash points before the first crash, which the first deploy follows. None leaves both to chance."""

    @property
    def edits(self) -> set[str]:
        return {edit.kind for deploy in self.deploys for edit in deploy}

    @property
    def is_safe(self) -> bool:
        """Whether no edit may hold the task."""
        strict = {node.id for node in walk(self.program) if node.is_strict}
        changed = {edit.target for deploy in self.deploys for edit in deploy if edit.kind == "change_argument"}
        return self.edits <= {*SAFE_EDITS, *PATCHES} and not strict & changed

    @property
    def shares_names(self) -> bool:
        return any(node.name.endswith(SHARED_NAMES) for version in self.versions() for node in walk(version))

    @property
    def has_rename_patch(self) -> bool:
        patches = (node for version in self.versions() for node in walk(version) if node.kind == "patched")
        return any(new.name != old.name for patch in patches for new, old in zip(*patch.blocks, strict=False))

    @property
    def nodes_in_branches(self) -> list[Node]:
        gathers = (node for version in self.versions() for node in walk(version) if node.kind == "gather")
        return list(walk(tuple(gathers)))

    @property
    def is_unordered(self) -> bool:
        return any(node.kind == "unordered_set" for node in walk(self.program))

    def versions(self) -> list[Block]:
        versions = [self.program]
        for deploy in self.deploys:
            versions.append(versions[-1])
            for edit in deploy:
                versions[-1] = edit.apply(versions[-1])
        return versions


def generate(family: str, seed: str) -> Case:
    if family == "strict harmless edits":
        return _with_a_strict_step(replace(generate("harmless edits", seed), family=family))
    dice = random.Random(f"{family} {seed}")
    if family in STRICT_FAMILIES:
        return _strict_case(family, seed, dice)
    accepts = family == "own names" and dice.random() < 0.3
    # An acceptance gives up a recorded step for all calls that look the same, but the oracle excuses only the one that it names.
    generator = Generator(dice, shares_names=family in ("unchanged", "repeated names"), shares_functions=not accepts)
    case = Case(family, seed, generator.program())
    if family == "unchanged":
        return case
    if family == "unordered sets":
        return _with_unordered_loop(generator, case)
    if family == "harmless edits":
        return _with_edit(generator, case, HARMLESS_EDITS)
    if family == "nested branches":
        case = replace(case, program=generator.branching_program())
        return _with_edit(generator, case, (*RANDOM_EDITS, "rename", *SAFE_EDITS))
    if family == "patches":
        return _with_patch(generator, case)
    if family == "patch crash points":
        return _with_patch(generator, replace(case, program=(*case.program[:2], generator.call("step"))))
    if family == "steps and tasks":
        return _with_edit(generator, case, (*CONVERSIONS, "to_step"))
    return replace(_with_random_edits(generator, case, RANDOM_EDITS), accepts=accepts)


def _strict_case(family: str, seed: str, dice: random.Random) -> Case:
    generator = Generator(dice, shares_names=dice.random() < 0.5, strict_chance=0.5)
    if family == "strict takeovers":
        paying = generator.as_strict(replace(generator.call("step"), name="pay", argument=dice.choice(["", "constant"])))
        program = (generator.call(), paying, generator.call())
        return Case(family, seed, program, deploys=((Edit("take_over", paying.id, (generator.call("step"),)),),))
    if family == "strict closures":
        loop = generator.closure_loop()
        deploys = ((Edit("swap_items", loop.id),),) if dice.random() < 0.5 else ()
        return Case(family, seed, (generator.call(), loop, generator.call()), deploys)
    if family == "strict crash points":
        program = list(generator.program()[:2])
        program.insert(dice.randint(0, 2), generator.as_strict(generator.call("step")))
        case = Case(family, seed, tuple(program))
        return case if dice.random() < 0.2 else _with_edit(generator, case, (*STRICT_EDITS, *PATCHES))
    case = Case(family, seed, generator.branching_program() if dice.random() < 0.25 else generator.program())
    if family == "strict unchanged":
        return case
    (change,) = dice.choices(["order", "patch", "edits"], [1, 2, 5])
    if change == "order":
        return _with_unordered_loop(generator, case)
    if change == "patch":
        return _with_patch(generator, case)
    return replace(_with_random_edits(generator, case, STRICT_EDITS), accepts=dice.random() < 0.15)


def _with_a_strict_step(case: Case) -> Case:
    steps = [node for node in walk(case.program) if node.kind == "step"]
    if not steps:
        return case
    paying = random.Random(f"strict {case.seed}").choice(steps)
    return replace(case, program=Edit("toggle_strict", paying.id).apply(case.program))


def _with_unordered_loop(generator: Generator, case: Case) -> Case:
    return replace(case, program=(case.program[0], generator.unordered_loop(), case.program[1]))


def _with_edit(generator: Generator, case: Case, kinds: tuple[str, ...]) -> Case:
    return replace(case, deploys=((random_edit(generator, case.program, kinds),),))


def _with_random_edits(generator: Generator, case: Case, kinds: tuple[str, ...]) -> Case:
    dice = generator.dice
    for _ in range(dice.choice([1, 1, 2])):
        edits = tuple(random_edit(generator, case.versions()[-1], kinds) for _ in range(dice.choice([1, 1, 2])))
        case = replace(case, deploys=(*case.deploys, edits))
    return case


def _with_patch(generator: Generator, case: Case) -> Case:
    """Deploys a patch, which mostly is then rolled back or loses its condition. The task may also begin under the patch."""
    dice = generator.dice
    case = _with_edit(generator, case, PATCHES)
    ((patch,),) = case.deploys
    if patch.kind == "append" or dice.random() < 0.25:
        return case
    removal = Edit(dice.choice(["roll_back", "clean_up"]), patch.new[0].id)
    if dice.random() < 0.4:
        return replace(case, program=case.versions()[1], deploys=((removal,),))
    return replace(case, deploys=((patch,), (removal,)))


def simpler(case: Case) -> Iterator[Case]:
    """Yields the cases that lack one edit, node or option."""
    for edit in (edit for deploy in case.deploys for edit in deploy):
        deploys = (tuple(other for other in deploy if other is not edit) for deploy in case.deploys)
        yield replace(case, deploys=tuple(filter(None, deploys)))
    for program in _simpler_blocks(case.program):
        yield replace(case, program=program)


def _simpler_blocks(block: Block) -> Iterator[Block]:
    for at in range(len(block)):
        yield block[:at] + block[at + 1 :]
    for at, node in enumerate(block):
        for replacement in _simpler_nodes(node):
            yield block[:at] + replacement + block[at + 1 :]


def _simpler_nodes(node: Node) -> Iterator[Block]:
    yield from filter(None, node.blocks)
    if node.lateness:
        yield (replace(node, lateness=""),)
    if node.is_strict:
        yield (replace(node, is_strict=False, retries=RETRIES),)
    if node.mode:
        yield (replace(node, mode=""),)
    for at, inner in enumerate(node.blocks):
        is_contestant = node.kind == "race" and at < 2
        for block in _simpler_blocks(inner):
            if block or not is_contestant:
                yield (replace(node, blocks=(*node.blocks[:at], block, *node.blocks[at + 1 :])),)
