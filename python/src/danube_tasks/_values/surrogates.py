"""Joins the halves of a UTF-16 surrogate pair that are in two chunks of output, as after JavaScript's `slice`."""

from typing import Any


def begins_with_second_half(chunk: Any) -> bool:
    return isinstance(chunk, str) and "\udc00" <= chunk[:1] <= "\udfff"


def rejoin(half: str, chunk: Any) -> tuple[list[Any], str]:
    """Returns the chunks to pass on, and the first half to hold back. `half` is the one that was held back before, or empty.

    A half that the chunk does not complete becomes a chunk of its own.
    """
    if chunk == "":
        return [chunk], half
    unpaired = []
    if half and begins_with_second_half(chunk):
        chunk = (half + chunk[0]).encode("utf-16", "surrogatepass").decode("utf-16") + chunk[1:]
    elif half:
        unpaired.append(half)
    if isinstance(chunk, str) and "\ud800" <= chunk[-1] <= "\udbff":
        return [*unpaired, chunk[:-1]], chunk[-1]
    return [*unpaired, chunk], ""
