"""Random Avro schemas and their changes."""

import copy
import json
import random
from dataclasses import dataclass
from typing import Any, Self

from . import avro_reader
from .avro_types import LOGICAL_TYPES, NUMBERS, Field, Type, draw_value, to_json, types_within
from .formats import Schema

PRIMITIVES = ("boolean", *NUMBERS, "string", "bytes")
#: The types between which data is promoted in one direction or in both.
RELATED = (NUMBERS, ("string", "bytes"))
NAMESPACES = ("shop", "shop.orders", "store")
TYPE_DEPTH_MAX = 2


@dataclass
class AvroSchema:
    root: Type
    #: The number of names that this version and the earlier ones have used.
    names: int = 0

    @classmethod
    def draw(cls, dice: random.Random) -> Self:
        schema = cls(Type("record", name="shop.Order"))
        editor = Editor(schema, dice)
        for _ in range(dice.randint(3, 6)):
            schema.root.fields.append(editor.draw_field())
        return schema

    def definition(self) -> str:
        return json.dumps(to_json(self.root, set()))

    def changed(self, dice: random.Random) -> tuple[Self, str]:
        while True:
            schema = copy.deepcopy(self)
            change = dice.choice(CHANGES)
            try:
                change(Editor(schema, dice))
            except NotApplicable:
                continue
            return schema, change.__name__

    def draw_value(self, dice: random.Random) -> Any:
        return draw_value(self.root, dice)

    def read(self, payload: bytes, writer: Schema) -> Any:
        return avro_reader.read(payload, writer.definition(), self.definition())


class NotApplicable(Exception):
    """The schema has no place for a change."""


class Editor:
    """Changes a schema in place."""

    def __init__(self, schema: AvroSchema, dice: random.Random) -> None:
        self._schema = schema
        self._dice = dice

    def draw_field(self, depth: int = 0) -> Field:
        type_ = self._draw_type(depth)
        if self._dice.random() < 0.15:
            type_ = Type(self._dice.choice(list(LOGICAL_TYPES)))
        default_seed = self._dice.getrandbits(32) if self._dice.random() < 0.6 else None
        return Field(self._new_name("field"), type_, default_seed=default_seed)

    def add_field(self) -> None:
        record = self._pick_type("record")
        record.fields.insert(self._dice.randint(0, len(record.fields)), self.draw_field(depth=1))

    def drop_field(self) -> None:
        record = self._pick([record for record in self._types("record") if len(record.fields) > 1])
        record.dropped_fields.append(record.fields.pop(self._dice.randrange(len(record.fields))))

    def restore_field(self) -> None:
        record = self._pick([record for record in self._types("record") if record.dropped_fields])
        record.fields.append(record.dropped_fields.pop())

    def rename_field(self) -> None:
        member = self._pick_field()
        if self._dice.random() < 0.8:
            member.aliases.append(member.name)
        member.name = self._new_name("field")

    def reorder_fields(self) -> None:
        self._dice.shuffle(self._pick_type("record").fields)

    def change_default(self) -> None:
        self._pick_field().default_seed = self._dice.getrandbits(32) if self._dice.random() < 0.7 else None

    def promote_or_narrow(self) -> None:
        kinds = self._dice.choice(RELATED)
        type_ = self._pick_type(*kinds)
        unions = [union for union in self._types("union") if type_ in union.inner]
        taken = {type_.kind, *(branch.kind for union in unions for branch in union.inner)}
        type_.kind = self._pick([kind for kind in kinds if kind not in taken])

    def replace_type(self) -> None:
        self._pick([member for member in self._fields() if not _has_logical_branch(member.type)]).type = self._draw_type(1)

    def make_nullable(self) -> None:
        member = self._pick([member for member in self._fields() if member.type.kind != "union"])
        member.type = Type("union", self._dice.sample([Type("null"), member.type], 2))

    def unwrap_union(self) -> None:
        member = self._pick([member for member in self._fields() if member.type.kind == "union"])
        member.type = self._pick([branch for branch in member.type.inner if branch.kind != "null"])

    def add_branch(self) -> None:
        union = self._pick([union for union in self._types("union") if not _has_logical_branch(union)])
        taken = {branch.kind for branch in union.inner}
        kind = self._pick([kind for kind in ("null", *PRIMITIVES) if kind not in taken])
        union.inner.insert(self._dice.randint(0, len(union.inner)), Type(kind))

    def drop_branch(self) -> None:
        union = self._pick([union for union in self._types("union") if len(union.inner) > 1])
        union.inner.remove(self._dice.choice(union.inner))

    def reorder_branches(self) -> None:
        self._dice.shuffle(self._pick_type("union").inner)

    def add_symbol(self) -> None:
        enum = self._pick_type("enum")
        enum.symbols.insert(self._dice.randint(0, len(enum.symbols)), self._new_name("SYMBOL"))

    def drop_symbol(self) -> None:
        enum = self._pick([enum for enum in self._types("enum") if len(enum.symbols) > 1])
        enum.symbols.remove(self._pick([symbol for symbol in enum.symbols if symbol != enum.default_symbol]))

    def change_default_symbol(self) -> None:
        enum = self._pick_type("enum")
        enum.default_symbol = self._dice.choice([None, *enum.symbols])

    def rename_type(self) -> None:
        type_ = self._pick_type("record", "enum", "fixed")
        if self._dice.random() < 0.8:
            type_.aliases.append(type_.name)
        type_.name = self._new_type_name()

    def change_namespace(self) -> None:
        type_ = self._pick_type("record", "enum", "fixed")
        type_.name = f"{self._dice.choice(NAMESPACES)}.{type_.name.rpartition('.')[2]}"

    def _draw_type(self, depth: int) -> Type:
        kinds = ["primitive", "primitive", "primitive", "enum", "fixed", "repeated"]
        if depth < TYPE_DEPTH_MAX:
            kinds += ["record", "array", "map", "union", "union"]
        kind = self._dice.choice(kinds)
        if kind == "repeated":
            named = self._pick_type("record", "enum", "fixed")
            return Type("array", [named]) if named.kind == "record" else named
        return self._draw_of_kind(self._dice.choice(PRIMITIVES) if kind == "primitive" else kind, depth)

    def _draw_of_kind(self, kind: str, depth: int) -> Type:
        match kind:
            case "record":
                fields = [self.draw_field(depth + 1) for _ in range(self._dice.randint(1, 3))]
                return Type(kind, name=self._new_type_name(), fields=fields)
            case "enum":
                symbols = [self._new_name("SYMBOL") for _ in range(3)]
                return Type(kind, name=self._new_type_name(), symbols=symbols, default_symbol=self._dice.choice([None, *symbols]))
            case "fixed":
                return Type(kind, name=self._new_type_name(), size=self._dice.randint(2, 4))
            case "array" | "map":
                return Type(kind, [self._draw_type(depth + 1)])
            case "union":
                # A map would take the values of a record too.
                kinds = ["null", *PRIMITIVES, "enum", "array", self._dice.choice(["record", "map"])]
                branches = self._dice.sample(kinds, self._dice.randint(2, 3))
                return Type(kind, [self._draw_of_kind(branch, depth + 1) for branch in branches])
        return Type(kind)

    def _new_name(self, prefix: str) -> str:
        self._schema.names += 1
        return f"{prefix}{self._schema.names}"

    def _new_type_name(self) -> str:
        return f"{self._dice.choice(NAMESPACES)}.{self._new_name('Type')}"

    def _types(self, *kinds: str) -> list[Type]:
        return [type_ for type_ in types_within(self._schema.root) if type_.kind in kinds]

    def _fields(self) -> list[Field]:
        return [member for record in self._types("record") for member in record.fields]

    def _pick_type(self, *kinds: str) -> Type:
        return self._pick(self._types(*kinds))

    def _pick_field(self) -> Field:
        return self._pick(self._fields())

    def _pick(self, candidates: list[Any]) -> Any:
        if not candidates:
            raise NotApplicable
        return self._dice.choice(candidates)


def _has_logical_branch(type_: Type) -> bool:
    """The specification does not say what a value becomes when its logical type changes, so such a type is at most nullable."""
    return any(branch.kind in LOGICAL_TYPES for branch in [type_, *type_.inner])


#: The most common changes are listed twice.
CHANGES = (
    Editor.add_field,
    Editor.add_field,
    Editor.drop_field,
    Editor.restore_field,
    Editor.rename_field,
    Editor.rename_field,
    Editor.reorder_fields,
    Editor.change_default,
    Editor.promote_or_narrow,
    Editor.promote_or_narrow,
    Editor.replace_type,
    Editor.make_nullable,
    Editor.unwrap_union,
    Editor.add_branch,
    Editor.drop_branch,
    Editor.reorder_branches,
    Editor.add_symbol,
    Editor.drop_symbol,
    Editor.change_default_symbol,
    Editor.rename_type,
    Editor.change_namespace,
)
