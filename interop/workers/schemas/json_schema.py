"""Random JSON schemas, their changes and their documents. The package `jsonschema` judges the documents."""

import copy
import json
import random
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import Any, Self

from jsonschema import Draft202012Validator

from .formats import Mismatch, Schema

Node = dict[str, Any]

NAMES = ("id", "name", "amount", "tags", "address", "note", "lines", "state")
#: No version declares this property.
UNDECLARED = "extra"
SCALARS = (None, False, True, -11, -10, 0, 1, 4, 10, 15, 100, 101, 2**40, 0.5, 10.25, "", "a", "ab", "a1", "é😀", "abcdefghi")
SCALAR_TYPES = ("boolean", "integer", "number", "string")
SYMBOLS = ("new", "paid", "sent", 0, 1, None)
NUMBER_LIMITS = {"minimum": [-10, 0, 1], "maximum": [10, 100], "multipleOf": [1, 2, 5]}
#: The keywords that restrict each type, with their values. Each combination leaves a valid value.
LIMITS: dict[str, dict[str, list[Any]]] = {
    "integer": NUMBER_LIMITS,
    "number": NUMBER_LIMITS,
    "string": {"minLength": [1, 2], "maxLength": [2, 8], "pattern": ["^[a-z]*$", "^[a-z0-9]*$"]},
    "array": {"minItems": [1, 2], "maxItems": [2, 3]},
    "object": {"additionalProperties": [False, True, {"type": "string"}]},
}
DEPTH_MAX = 2


@dataclass
class JsonSchema:
    root: Node
    #: At the level `strict`, a document may use a property that only other versions declare.
    is_strict: bool

    @classmethod
    def draw(cls, dice: random.Random, is_strict: bool) -> Self:
        return cls(_draw_object(dice, 0), is_strict)

    def definition(self) -> str:
        return json.dumps(self.root)

    def changed(self, dice: random.Random) -> tuple[Self, str]:
        while True:
            schema = copy.deepcopy(self)
            change, applies = dice.choice(CHANGES)
            definitions = schema.root.get("$defs", {})
            nodes = [node for top in [schema.root, *definitions.values()] for node in _nodes(top)]
            if candidates := [node for node in nodes if applies(node)]:
                change(dice.choice(candidates), dice, schema.root)
                return schema, change.__name__

    def draw_value(self, dice: random.Random) -> Any:
        return self.draw_for(self.root, dice)

    def read(self, payload: bytes, writer: Schema) -> Any:
        try:
            document = json.loads(payload)
        except ValueError as error:
            raise Mismatch(str(error)) from error
        for violation in Draft202012Validator(self.root).iter_errors(document):
            raise Mismatch(f"{violation.json_path}: {violation.message}")
        return document

    def draw_for(self, node: Node, dice: random.Random) -> Any:
        if "$ref" in node:
            return self.draw_for(self.root["$defs"][node["$ref"].rpartition("/")[2]], dice)
        if "anyOf" in node:
            return self.draw_for(dice.choice(node["anyOf"]), dice)
        if "enum" in node:
            return dice.choice(node["enum"])
        if node["type"] == "array":
            length = dice.randint(node.get("minItems", 0), node.get("maxItems", 4))
            return [self.draw_for(node["items"], dice) for _ in range(length)]
        if node["type"] == "object":
            return self._draw_document(node, dice)
        return dice.choice(list(filter(Draft202012Validator(node).is_valid, SCALARS)))

    def _draw_document(self, node: Node, dice: random.Random) -> dict[str, Any]:
        present = [name for name in node["properties"] if name in node["required"] or dice.random() < 0.7]
        document = {name: self.draw_for(node["properties"][name], dice) for name in present}
        others = node.get("additionalProperties", True)
        if others and dice.random() < 0.5:
            name = dice.choice([UNDECLARED, *_unused_names(node)]) if self.is_strict else UNDECLARED
            document[name] = dice.choice(SCALARS) if others is True else self.draw_for(others, dice)
        return document


def _nodes(node: Node) -> Iterator[Node]:
    yield node
    for child in [*node.get("properties", {}).values(), *node.get("anyOf", [])]:
        yield from _nodes(child)
    if "items" in node:
        yield from _nodes(node["items"])


def _unused_names(node: Node) -> list[str]:
    return [name for name in NAMES if name not in node["properties"]]


def _draw_node(dice: random.Random, depth: int) -> Node:
    kind = dice.choice([*SCALAR_TYPES, "enum", *(["object", "array"] if depth < DEPTH_MAX else [])])
    if kind == "object":
        return _draw_object(dice, depth)
    if kind == "enum":
        return {"enum": dice.sample(SYMBOLS, 3)}
    node: Node = {"type": kind}
    if kind == "array":
        node["items"] = _draw_node(dice, depth + 1)
    if kind in LIMITS and dice.random() < 0.6:
        _draw_limit(node, dice)
    return node


def _draw_object(dice: random.Random, depth: int) -> Node:
    names = dice.sample(NAMES, dice.randint(2, 4))
    properties = {name: _draw_node(dice, depth + 1) for name in names}
    node = {"type": "object", "properties": properties, "required": [name for name in names if dice.random() < 0.5]}
    if dice.random() < 0.6:
        _draw_limit(node, dice)
    return node


def _draw_limit(node: Node, dice: random.Random) -> None:
    keyword, values = dice.choice(list(LIMITS[node["type"]].items()))
    node[keyword] = dice.choice(values)


def _replace(node: Node, replacement: Node) -> None:
    node.clear()
    node.update(replacement)


def add_property(node: Node, dice: random.Random, root: Node) -> None:
    name = dice.choice(_unused_names(node))
    node["properties"][name] = _draw_node(dice, 1)
    if dice.random() < 0.3:
        node["required"].append(name)


def drop_property(node: Node, dice: random.Random, root: Node) -> None:
    name = dice.choice(list(node["properties"]))
    del node["properties"][name]
    node["required"] = [other for other in node["required"] if other != name]


def change_required(node: Node, dice: random.Random, root: Node) -> None:
    node["required"] = sorted(set(node["required"]) ^ {dice.choice(list(node["properties"]))})


def set_default(node: Node, dice: random.Random, root: Node) -> None:
    member = dice.choice(list(node["properties"].values()))
    member["default"] = JsonSchema(root, is_strict=False).draw_for(member, dice)


def replace_type(node: Node, dice: random.Random, root: Node) -> None:
    node["properties"][dice.choice(list(node["properties"]))] = _draw_node(dice, 1)


def make_nullable(node: Node, dice: random.Random, root: Node) -> None:
    name = dice.choice(list(node["properties"]))
    node["properties"][name] = {"anyOf": [node["properties"][name], {"type": "null"}]}


def move_to_definitions(node: Node, dice: random.Random, root: Node) -> None:
    name = dice.choice(list(node["properties"]))
    definitions = root.setdefault("$defs", {})
    key = f"type{len(definitions)}"
    definitions[key] = node["properties"][name]
    node["properties"][name] = {"$ref": f"#/$defs/{key}"}


def drop_alternative(node: Node, dice: random.Random, root: Node) -> None:
    _replace(node, dice.choice(node["anyOf"]))


def widen_or_narrow(node: Node, dice: random.Random, root: Node) -> None:
    node["type"] = "number" if node["type"] == "integer" else "integer"


def set_limit(node: Node, dice: random.Random, root: Node) -> None:
    _draw_limit(node, dice)


def drop_limit(node: Node, dice: random.Random, root: Node) -> None:
    del node[dice.choice(_limits_of(node))]


def change_symbols(node: Node, dice: random.Random, root: Node) -> None:
    toggled = dice.choice(SYMBOLS)
    node["enum"] = [symbol for symbol in SYMBOLS if (symbol in node["enum"]) != (symbol == toggled)] or [toggled]


def _has_properties(node: Node) -> bool:
    return bool(node.get("properties"))


def _limits_of(node: Node) -> list[str]:
    return [keyword for keyword in LIMITS.get(node.get("type", ""), {}) if keyword in node]


#: Each change, and whether it applies to a node.
CHANGES: list[tuple[Callable[[Node, random.Random, Node], None], Callable[[Node], object]]] = [
    (add_property, lambda node: "properties" in node and _unused_names(node)),
    (drop_property, _has_properties),
    (change_required, _has_properties),
    (set_default, _has_properties),
    (replace_type, _has_properties),
    (make_nullable, _has_properties),
    (move_to_definitions, _has_properties),
    (drop_alternative, lambda node: "anyOf" in node),
    (widen_or_narrow, lambda node: node.get("type") in ("integer", "number")),
    (set_limit, lambda node: node.get("type") in LIMITS),
    (drop_limit, _limits_of),
    (change_symbols, lambda node: "enum" in node),
]
