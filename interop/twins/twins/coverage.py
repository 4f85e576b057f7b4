"""Checks that every call that changes state has succeeded on the cluster, or is excused with a reason."""

import json
import re
from fnmatch import fnmatchcase

from . import REPOSITORY
from .client import route_name
from .stories import KINDS, SLOW_KINDS

#: Each reason, with the calls that it excuses.
EXCUSED = {
    "It is a POST that stores nothing": ["POST /encode", "POST /decode"],
    "A standalone broker has no other members, replicas, load manager or rolling upgrade": [
        *(
            "tool add_node",
            "tool promote_node",
            "tool configure_replication",
            "tool configure_load_manager",
            "tool finalize_upgrade",
        ),
    ],
    "It is a disturbance that needs a Valkey server. The suite `storage` has it": [
        "tool enable_write_buffer",
        "tool disable_write_buffer",
    ],
    "It is no client RPC. Administration is checked by its operations": ["rpc /danube_admin.*", "rpc /danube.control.v1.*"],
}
#: Only a slow disturbance makes these calls.
SLOW_CALLS = {"tool configure_shared_fs", "tool configure_object_store", "tool configure_local_storage"}


def find_all(pattern: str, file: str) -> list[str]:
    found = re.findall(pattern, (REPOSITORY / file).read_text(), re.MULTILINE)
    assert found, f"{file} no longer has the form that this check reads"
    return found


def mutating_calls() -> set[str]:
    """Reads the product's own lists. Tests generate the two files in docs/ from `crates/ops` and the table of routes."""
    tools = find_all(r"^It (?!only reads).* Tool: `(\w+)`", "docs/reference/operations.md")
    rpcs = find_all(r'row\(\s*"(/[\w./]+)",[^()]*\b(?:Write|Destructive),?\s*\)', "crates/catalog/src/access.rs")
    actions = find_all(r'^\s*"(?!Get|List)([A-Z]\w+)" =>', "crates/web/src/sqs/mod.rs")
    paths = json.loads((REPOSITORY / "docs/openapi.json").read_text())["paths"]
    routes = [route_name(method.upper(), path.removeprefix("/v1")) for path in paths for method in paths[path] if method != "get"]
    return {*routes, *(f"tool {each}" for each in tools), *(f"rpc {each}" for each in rpcs), *(f"sqs {each}" for each in actions)}


def is_excused(call: str) -> bool:
    return any(fnmatchcase(call, pattern) for patterns in EXCUSED.values() for pattern in patterns)


def missing(succeeded: set[str], with_slow: bool = True) -> list[str]:
    """Also lists each operation of a story that has never run without a refusal."""
    kinds = KINDS + SLOW_KINDS if with_slow else KINDS
    calls = mutating_calls() if with_slow else mutating_calls() - SLOW_CALLS
    operations = {kind.coverage_name(name) for kind in kinds for name in kind.operations()}
    return sorted(call for call in (calls | operations) - succeeded if not is_excused(call))
