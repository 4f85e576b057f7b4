"""Generates the cases of each family: a workflow, and the edits of its deploys."""

import random
from collections.abc import Iterator
from dataclasses import dataclass, replace

from .programs import Block, Generator, Node, walk

FAMILIES = ("unchanged", "unordered sets", "own names", "repeated names", "harmless edits", "nested branches")
RANDOM_EDITS = ("add", "remove", "rename", "reorder", "rename_and_move")
#: These may hold no task.
SAFE_EDITS = ("append", "change_argument", "add_patched")
HARMLESS_EDITS = (*SAFE_EDITS, "remove", "reorder")


@dataclass(frozen=True)
class Edit:
    kind: str
    target: int
    new: Block = ()
    distance: int = 1

    def apply(self, block: Block) -> Block:
        if self.kind == "append":
            return block + self.new
        nodes = [replace(node, blocks=tuple(map(self.apply, node.blocks))) for node in block]
        at = next((at for at, node in enumerate(nodes) if node.id == self.target), None)
        if at is None:
            return tuple(nodes)
        if self.kind == "remove":
            del nodes[at]
        elif self.kind == "rename":
            nodes[at] = replace(nodes[at], name=f"new_{nodes[at].name}")
        elif self.kind == "rename_and_move":
            moved = nodes.pop(at)
            nodes.insert(0 if at == len(nodes) else at + self.distance, replace(moved, name=f"new_{moved.name}"))
        elif self.kind == "change_argument":
            nodes[at] = replace(nodes[at], argument=f"new {nodes[at].argument}")
        elif self.kind == "reorder":
            nodes.insert((at + 1) % len(nodes), nodes.pop(at))
        else:
            nodes[at:at] = self.new
        return tuple(nodes)


@dataclass(frozen=True)
class Case:
    family: str
    seed: str
    """Decides the crashes, the delays, and the times of the deploys."""
    program: Block
    deploys: tuple[tuple[Edit, ...], ...] = ()
    accepts: bool = False
    """Whether the operator accepts a change that holds the task, or rolls it back."""

    @property
    def edits(self) -> set[str]:
        return {edit.kind for deploy in self.deploys for edit in deploy}

    def versions(self) -> list[Block]:
        versions = [self.program]
        for deploy in self.deploys:
            versions.append(versions[-1])
            for edit in deploy:
                versions[-1] = edit.apply(versions[-1])
        return versions


def generate(family: str, seed: str) -> Case:
    dice = random.Random(f"{family} {seed}")
    accepts = family == "own names" and dice.random() < 0.3
    # An acceptance gives up a recorded step for all calls that look the same, but the oracle excuses only the one that it names.
    generator = Generator(dice, shares_names=family in ("unchanged", "repeated names"), shares_functions=not accepts)
    case = Case(family, seed, generator.program())
    if family == "unchanged":
        return case
    if family == "unordered sets":
        return replace(case, program=(case.program[0], generator.unordered_loop(), case.program[1]))
    if family == "harmless edits":
        return replace(case, deploys=((_edit(generator, case.program, HARMLESS_EDITS),),))
    if family == "nested branches":
        program = generator.branching_program()
        return replace(case, program=program, deploys=((_edit(generator, program, (*RANDOM_EDITS, "rename", *SAFE_EDITS)),),))
    for _ in range(dice.choice([1, 1, 2])):
        edits = tuple(_edit(generator, case.versions()[-1], RANDOM_EDITS) for _ in range(dice.choice([1, 1, 2])))
        case = replace(case, deploys=(*case.deploys, edits))
    return replace(case, accepts=accepts)


def _edit(generator: Generator, program: Block, kinds: tuple[str, ...]) -> Edit:
    kind = generator.dice.choice(kinds)
    new = generator.call()
    if kind == "add_patched":
        number = generator.new_id()
        new = Node("patched", number, f"patched{number}", blocks=((new,),))
    targets = _targets(program, kind)
    if not targets:
        return Edit("append", 0, (new,))
    return Edit(kind, generator.dice.choice(targets).id, (new,), distance=generator.dice.randint(1, 3))


def _targets(program: Block, kind: str) -> list[Node]:
    nodes = list(walk(program))
    if kind == "rename":
        return [node for node in nodes if node.kind in ("step", "child", "defer")]
    if kind == "rename_and_move":
        return [node for node in _targets(program, "rename") if node in _targets(program, "reorder")]
    if kind == "change_argument":
        return [node for node in nodes if node.kind == "step"]
    # A longer or shorter contestant makes another race, which may rightly have another winner.
    contestants = {call.id for node in nodes if node.kind == "race" for block in node.blocks[:2] for call in block}
    return [node for node in nodes if node.id not in contestants and not (kind == "remove" and node.blocks)]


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
    if node.mode:
        yield (replace(node, mode=""),)
    for at, inner in enumerate(node.blocks):
        is_contestant = node.kind == "race" and at < 2
        for block in _simpler_blocks(inner):
            if block or not is_contestant:
                yield (replace(node, blocks=(*node.blocks[:at], block, *node.blocks[at + 1 :])),)
