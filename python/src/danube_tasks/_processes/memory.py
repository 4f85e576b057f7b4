"""Parses sizes, and measures the resident memory of processes."""

import mmap
import re
import sys
from fractions import Fraction


def parse_size(text: str) -> int:
    """Parses a size into bytes. `512MB` uses powers of 1,000; `512MiB`, `512Mi` and `512M` use powers of 1,024."""
    parts = re.fullmatch(r"([0-9]+(?:\.[0-9]+)?)\s*(?:([kmgtp])(i?b?)|b?)", text.strip().lower())
    if not parts or not Fraction(parts[1]):
        raise ValueError(f"{text!r} is not a size; write for example 512MiB or 2GB")
    base = 1_000 if parts[3] == "b" else 1_024
    return max(1, int(Fraction(parts[1]) * base ** (" kmgtp".index(parts[2] or " "))))


def format_size(size: int) -> str:
    return f"{size / (1 << 20):.0f} MiB" if size >= 1 << 20 else f"{size} bytes"


def resident_of(process: int | str) -> int | None:
    """Returns a process's resident bytes, or None on a system without Linux's `/proc`."""
    try:
        with open(f"/proc/{process}/statm", "rb", buffering=0) as statistics:
            return int(statistics.read(256).split()[1]) * mmap.PAGESIZE
    except (OSError, IndexError):
        return None


def own_resident() -> int:
    """Returns this process's resident bytes, or their peak where the system tells only that."""
    if (resident := resident_of("self")) is not None:
        return resident
    # Imported late, because Windows has no such module.
    import resource

    return resource.getrusage(resource.RUSAGE_SELF).ru_maxrss * (1 if sys.platform == "darwin" else 1_024)
