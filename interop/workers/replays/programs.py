"""Generates workflows, and unrolls them into the calls that an interpreter makes."""

import itertools
import random
from collections.abc import Iterator
from dataclasses import dataclass, replace
from typing import Any, TypeAlias

Block: TypeAlias = tuple["Node", ...]
Json: TypeAlias = dict[str, Any]

RETRIES = 1
DEPTH_MAX = 2
ITEMS = ("a", "b", "c")
SHARED_NAMES = ("x", "y")
CALL_WEIGHTS = {"step": 12, "sleep": 2, "wait": 3, "child": 2, "defer": 1}
LATENESS_WEIGHTS = {"": 6, "progress": 1, "pause": 1}
FUNCTION_WEIGHTS = {"named": 2, "anonymous": 2}
FUNCTION_NAMES = {"shared": "effect", "rewritten": "rewritten_{}", "cents": "cents_{}"}
LATE_MS = (0, 2, 20)
STRUCTURE_WEIGHTS = {"loop": 3, "recorded_set": 1, "gather": 4, "race": 3, "try": 3}


@dataclass(frozen=True)
class Node:
    kind: str
    id: int
    """Says which effect the programmer means. No edit changes it."""
    name: str = ""
    mode: str = ""
    """How a call fails, which construct of the language runs the branches, or the items of a loop."""
    argument: str = ""
    """A step's argument, in which `{}` stands for the call. Empty if it has none."""
    function: str = ""
    """A step has a `named` or an `anonymous` function of its own, or one that is `shared` with other steps.

    A `closure` is made anew for each call, and captures what tells that call from others.
    An edit can give it another named function: a `rewritten` one, or one whose value is in `cents`.
    """
    is_strict: bool = False
    retries: int = RETRIES
    lateness: str = ""
    """What a concurrent branch awaits before this call: `progress`, or a `pause` whose length differs in each delivery."""
    blocks: tuple[Block, ...] = ()
    """A race has its two contestants, and then the block that follows the win of each. `patched` has one for each answer."""

    @property
    def is_distinct(self) -> bool:
        """Whether a step has a name, an argument or a function of its own. No library could tell it from another otherwise."""
        return not self.name.endswith(SHARED_NAMES) or "{}" in self.argument or self.function != "shared"


class Generator:
    def __init__(
        self, dice: random.Random, shares_names: bool = False, shares_functions: bool = True, strict_chance: float = 0
    ) -> None:
        self.dice = dice
        self._strict_chance = strict_chance
        self._shares_names = shares_names
        self._functions = {**FUNCTION_WEIGHTS, "shared": int(shares_functions)}
        self._ids = itertools.count(1)

    def new_id(self) -> int:
        return next(self._ids)

    def program(self) -> Block:
        may_fail = self.dice.random() < 0.1
        return tuple(self._node(0, may_fail) for _ in range(self.dice.randint(3, 5)))

    def branching_program(self) -> Block:
        """Returns a short program with branches inside another structure, where the order of a replay is hardest to keep."""
        outer = self._structure(self.dice.choice(["loop", "try", "gather"]), DEPTH_MAX - 1, may_fail=False)
        inner = self._structure(self.dice.choice(["race", "gather"]), DEPTH_MAX - 1, may_fail=outer.kind == "try")
        first, *others = outer.blocks
        return (replace(outer, blocks=((inner, first[0]), *others)), self.call())

    def unordered_loop(self) -> Node:
        body = [replace(self.call("step"), argument="{}") for _ in range(self.dice.randint(1, 2))]
        if self.dice.random() < 0.3:
            body.append(self.call("sleep"))
        return Node("unordered_set", self.new_id(), blocks=(tuple(body),))

    def closure_loop(self) -> Node:
        """Returns a loop whose strict calls differ only in their closures."""
        argument = self.dice.choice(["", "constant"])
        body = [replace(self.as_strict(self.call("step")), name="pay", function="closure", argument=argument)]
        body += [self.call() for _ in range(self.dice.randint(0, 1))]
        return Node("loop", self.new_id(), mode="abc", blocks=(tuple(body),))

    def call(self, kind: str = "", may_fail: bool = False) -> Node:
        kind = kind or self._choose(CALL_WEIGHTS)
        number = self.new_id()
        node = Node(kind, number, f"{kind}{number}", lateness=self._choose(LATENESS_WEIGHTS))
        fails = may_fail and self.dice.random() < 0.5
        if kind == "step":
            mode = self._choose({"fails_always": 1, "fails_permanently": 1} if fails else {"": 7, "fails_once": 1})
            name = self.dice.choice([node.name, *SHARED_NAMES]) if self._shares_names else node.name
            argument = self._choose({"{}": 3, "constant": 1, "": 2})
            step = replace(node, name=name, mode=mode, argument=argument, function=self._choose(self._functions))
            return self.as_strict(step) if self._strict_chance and self.dice.random() < self._strict_chance else step
        if kind == "wait":
            return replace(node, mode="timeout" if fails else self.dice.choice(["", "", "default"]))
        if kind == "child" and fails:
            return replace(node, mode="fails_permanently")
        return node

    def as_strict(self, step: Node) -> Node:
        argument = step.argument if step.is_distinct else "{}"
        return replace(step, is_strict=True, retries=self.dice.choice([0, RETRIES, RETRIES]), argument=argument)

    def _block(self, depth: int, may_fail: bool, shortest: int = 1) -> Block:
        return tuple(self._node(depth, may_fail) for _ in range(self.dice.randint(shortest, shortest + 1)))

    def _node(self, depth: int, may_fail: bool) -> Node:
        if depth == DEPTH_MAX or self.dice.random() > 0.35 / (depth + 1):
            return self.call(may_fail=may_fail)
        return self._structure(self._choose(STRUCTURE_WEIGHTS), depth, may_fail)

    def _structure(self, kind: str, depth: int, may_fail: bool) -> Node:
        number = self.new_id()
        mode = ""
        if kind == "gather":
            mode = self.dice.choice(["", "", "settled", "group"])
            blocks = [self._block(depth + 1, may_fail) for _ in range(self.dice.choice([2, 2, 3]))]
        elif kind == "race":
            mode = self.dice.choice(["", "native"])
            blocks = [self._contestant(), self._contestant()]
            blocks += [self._block(depth + 1, may_fail, shortest=0) for _ in range(2)]
        elif kind == "try":
            blocks = [self._block(depth + 1, may_fail=True), self._block(depth + 1, may_fail, shortest=0)]
        else:
            blocks = [self._block(depth + 1, may_fail)]
        return Node(kind, number, f"{kind}{number}", mode, blocks=tuple(blocks))

    def _contestant(self) -> Block:
        length = self.dice.choice([1, 1, 1, 2])
        return tuple(self.call(self._choose({"step": 2, "sleep": 3, "wait": 3, "child": 1})) for _ in range(length))

    def _choose(self, weights: dict[str, int]) -> str:
        return self.dice.choices(list(weights), list(weights.values()))[0]


@dataclass(frozen=True)
class Scope:
    items: str = ""
    """The items of the enclosing loops."""
    is_concurrent: bool = False
    may_pause: bool = True
    """False in a race of the language, whose winner is not recorded."""
    names_items: bool = False
    """Whether names include the items. A branch that can outlive its iteration needs that."""
    omits_strict: bool = False
    """Whether strict steps lack their option, while the oracle still expects its guarantees."""


def unroll(block: Block, dice: random.Random, scope: Scope) -> list[Json]:
    """Returns the code of one delivery. `dice` orders the unordered sets, as the hash seed of a process would."""
    code = []
    for node in block:
        if node.kind in ("loop", "unordered_set"):
            for item in (node.mode or ITEMS[:2]) if node.kind == "loop" else dice.sample(ITEMS, len(ITEMS)):
                code += unroll(node.blocks[0], dice, replace(scope, items=scope.items + item))
            continue
        call = f"{node.id}{scope.items}"
        code.append(
            {
                "kind": node.kind,
                "call": call,
                "place": node.id,
                "name": _name(node, scope),
                "mode": node.mode,
                "args": [node.argument.format(call)] if node.argument else [],
                "function": FUNCTION_NAMES.get(node.function, "effect_{}").format(node.id),
                "is_in_cents": node.function == "cents",
                "is_strict": node.is_strict,
                "retries": node.retries,
                "options": _options(node, scope),
                "is_anonymous": node.function == "anonymous",
                "is_closure": node.function == "closure",
                "is_concurrent": scope.is_concurrent,
                "reports": scope.is_concurrent and node.lateness == "progress",
                "late_ms": dice.choice(LATE_MS) if scope.is_concurrent and scope.may_pause and node.lateness == "pause" else 0,
                "blocks": [unroll(inner, dice, inner_scope) for inner, inner_scope in _scopes(node, scope)],
            }
        )
    return code


def _options(node: Node, scope: Scope) -> Json:
    options: Json = {} if node.retries == RETRIES else {"retries": node.retries}
    return {**options, "strict": True} if node.is_strict and not scope.omits_strict else options


def _name(node: Node, scope: Scope) -> str:
    # The libraries refuse a name that concurrent branches share. A rename keeps the end of a name.
    name = f"{node.name}{node.id}" if node.name.endswith(SHARED_NAMES) and scope.is_concurrent else node.name
    return name + scope.items if scope.names_items else name


def _scopes(node: Node, scope: Scope) -> Iterator[tuple[Block, Scope]]:
    for number, block in enumerate(node.blocks):
        if node.kind == "recorded_set":
            yield from ((block, replace(scope, items=scope.items + item)) for item in ITEMS)
        elif node.kind == "gather":
            yield block, replace(scope, is_concurrent=True)
        elif node.kind == "race" and number < 2:
            only_waits = len(block) == 1 and block[0].kind in ("sleep", "wait")
            yield (
                block,
                replace(
                    scope, is_concurrent=True, names_items=scope.names_items or not only_waits, may_pause=node.mode != "native"
                ),
            )
        else:
            yield block, replace(scope, names_items=scope.names_items or node.kind == "try")


def spell_steps(code: list[Json]) -> str:
    """Returns the step calls as a list in either language. A library reads a handler's source, where an interpreter has none."""
    calls = [f'ctx.step("{name}", effect)' for name, _ in sorted(set(_step_places(code)))]
    return "[" + ", ".join(calls) + "]"


def _step_places(code: list[Json]) -> Iterator[tuple[str, int]]:
    for node in code:
        if node["kind"] in ("step", "recorded_set"):
            yield node["name"], node.get("place", 0)
        for block in node["blocks"]:
            yield from _step_places(block)


def walk(block: Block) -> Iterator[Node]:
    for node in block:
        yield node
        for inner in node.blocks:
            yield from walk(inner)


def show(block: Block) -> str:
    return "; ".join(map(_show_node, block))


def _show_node(node: Node) -> str:
    words = [node.name or node.kind]
    if node.argument:
        words[0] += f"({node.argument.format(node.id)})"
    if node.kind not in words[0]:
        words.append(f"as {node.kind}")
    if node.function:
        words.append(node.function)
    if node.is_strict:
        words.append("strict")
    if node.retries != RETRIES:
        words.append(f"retries={node.retries}")
    if node.lateness:
        words.append(f"after {node.lateness}")
    if node.mode:
        words.append(node.mode)
    return " ".join(words + [f"[{show(block)}]" for block in node.blocks])
