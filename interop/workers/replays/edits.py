"""The changes that a deploy makes to a generated workflow."""

from dataclasses import dataclass, replace

from .programs import Block, Generator, Node, walk

RANDOM_EDITS = ("add", "remove", "rename", "reorder", "rename_and_move")
#: These may hold no task, except for a changed argument of a strict step.
SAFE_EDITS = ("append", "change_argument", "add_patched")
HARMLESS_EDITS = (*SAFE_EDITS, "remove", "reorder")
#: Under `patched`, a call is added, a step has a new name, or a step's function returns cents instead of euros.
PATCHES = ("add_patched", "rename_patched", "cents_patched")
#: Each gives a call another kind.
CONVERSIONS = {"to_child": "child", "to_defer": "defer", "to_submit": "submit", "to_step": "step"}
#: `rewrite` changes all that could identify a step: its name, its place, its function and its argument.
STRICT_EDITS = (*RANDOM_EDITS, *CONVERSIONS, "change_argument", "rewrite", "rewrite", "toggle_strict")

STRICT_TARGET_CHANCE = 0.6


@dataclass(frozen=True)
class Edit:
    kind: str
    target: int
    new: Block = ()
    distance: int = 1
    """How far a call is moved. A conversion with 0 leaves it in its place."""

    def apply(self, block: Block) -> Block:
        if self.kind == "append":
            return block + self.new
        nodes = [replace(node, blocks=tuple(map(self.apply, node.blocks))) for node in block]
        at = next((at for at, node in enumerate(nodes) if node.id == self.target), None)
        if at is None:
            return tuple(nodes)
        if self.kind == "reorder":
            nodes.insert((at + 1) % len(nodes), nodes.pop(at))
        elif self.kind in ("rename_and_move", "rewrite", *CONVERSIONS) and self.distance:
            moved = nodes.pop(at)
            place = 0 if at == len(nodes) else at + self.distance
            nodes[place:place] = self._replacement(moved)
        else:
            nodes[at : at + 1] = self._replacement(nodes[at])
        return tuple(nodes)

    def _replacement(self, node: Node) -> Block:
        renamed = replace(node, name=f"new_{node.name}")
        match self.kind:
            case "add" | "add_patched":
                return (*self.new, node)
            case "remove":
                return ()
            case "rename" | "rename_and_move":
                return (renamed,)
            case "change_argument":
                return (replace(node, argument=f"new {node.argument}"),)
            case "rewrite":
                return (replace(renamed, argument="other {}", function="rewritten"),)
            case "take_over":
                return (replace(node, id=self.new[0].id, function="named"), renamed)
            case "swap_items":
                return (replace(node, mode=("acb", "bac", "cab")[node.id % 3]),)
            case "toggle_strict":
                return (replace(node, is_strict=not node.is_strict),)
            case "rename_patched":
                return (replace(self.new[0], blocks=((renamed,), (node,))),)
            case "cents_patched":
                return (replace(self.new[0], blocks=((replace(node, function="cents"),), (node,))),)
            case "clean_up":
                return node.blocks[0]
            case "roll_back":
                return node.blocks[1]
        return (_converted(node, CONVERSIONS[self.kind]),)


def _converted(node: Node, kind: str) -> Node:
    fails = node.mode in ("fails_always", "fails_permanently") and kind in ("step", "child")
    converted = Node(kind, node.id, node.name, "fails_permanently" if fails else "", lateness=node.lateness)
    return replace(converted, argument="{}", function="named") if kind == "step" else converted


def random_edit(generator: Generator, program: Block, kinds: tuple[str, ...]) -> Edit:
    """Returns an edit of one of these kinds, or appends a call if the program has no target for it."""
    dice = generator.dice
    kind = dice.choice(kinds)
    new = generator.call()
    if kind in PATCHES:
        number = generator.new_id()
        new = Node("patched", number, f"patched{number}", blocks=((new,), ()))
    targets = _targets(program, kind)
    if not targets:
        return Edit("append", 0, (new,))
    if (strict := [node for node in targets if node.is_strict]) and dice.random() < STRICT_TARGET_CHANCE:
        targets = strict
    edit = Edit(kind, dice.choice(targets).id, (new,), distance=dice.randint(1, 3))
    return replace(edit, distance=0) if kind in CONVERSIONS and dice.random() < 0.4 else edit


def _targets(program: Block, kind: str) -> list[Node]:
    nodes = list(walk(program))
    # A longer or shorter contestant makes another race, which may rightly have another winner.
    contestants = {call.id for node in nodes if node.kind == "race" for block in node.blocks[:2] for call in block}
    movable = [node for node in nodes if node.id not in contestants]
    match kind:
        case "rename":
            return [node for node in nodes if node.kind in ("step", "child", "defer")]
        case "change_argument":
            return [node for node in nodes if node.kind == "step"]
        case "toggle_strict":
            return [node for node in nodes if node.kind == "step" and node.is_distinct]
        case "rename_and_move":
            return [node for node in movable if node.kind in ("step", "child", "defer")]
        case "to_step":
            return [node for node in movable if node.kind in ("child", "defer")]
        case "rewrite" | "rename_patched" | "to_child" | "to_defer" | "to_submit":
            return [node for node in movable if node.kind == "step"]
        case "cents_patched":
            # A worker only warns if an ordinary step's function is anonymous.
            return [node for node in movable if node.kind == "step" and (node.is_strict or node.function != "anonymous")]
        case "remove":
            return [node for node in movable if not node.blocks]
    return movable
