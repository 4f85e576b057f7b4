"""Detects steps of one name that have exchanged their functions, where their arguments do not show it. It does no I/O."""

from collections.abc import Collection, Iterator
from typing import Generic, NamedTuple, TypeVar

from .fingerprint import has_other_target, hash_in

Entry = TypeVar("Entry")


class _Identity(NamedTuple):
    name: str
    fingerprint: str


class Exchanges(Generic[Entry]):
    def __init__(self) -> None:
        # The recorded steps that a call with another function has taken, and the calls that did not get an entry of their own.
        self._displaced: dict[_Identity, list[Entry]] = {}
        self._unmatched: set[_Identity] = set()
        self._exchanged: dict[_Identity, None] = {}

    def replayed(self, name: str, fingerprint: str, entry: Entry, recorded: Collection[str]) -> None:
        """Notes a call that has taken `entry`, whose tries have the fingerprints `recorded`. `name` has no number."""
        for old in recorded:
            if old != fingerprint and has_other_target(old, fingerprint) and hash_in(old) in ("", hash_in(fingerprint)):
                identity = _Identity(name, old)
                self._displaced.setdefault(identity, []).append(entry)
                self._compare(identity)
        if recorded and fingerprint not in recorded:
            self._add_unmatched(_Identity(name, fingerprint))

    @property
    def are_possible(self) -> bool:
        return bool(self._displaced)

    def began(self, name: str, fingerprint: str) -> None:
        """Notes a call that has no entry."""
        self._add_unmatched(_Identity(name, fingerprint))

    def confused(self) -> Iterator[Entry]:
        for identity in self._exchanged:
            yield from self._displaced[identity]

    def _add_unmatched(self, identity: _Identity) -> None:
        self._unmatched.add(identity)
        self._compare(identity)

    def _compare(self, identity: _Identity) -> None:
        if identity in self._unmatched and identity in self._displaced:
            self._exchanged[identity] = None
