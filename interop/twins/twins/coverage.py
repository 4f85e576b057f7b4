"""Checks that every call that changes state has succeeded on the cluster, or is excused with a reason."""

import json
import re
from fnmatch import fnmatchcase

from . import REPOSITORY
from .client import route_name
from .stories import KINDS

#: Each reason, with the calls that it excuses.
EXCUSED = {
    "It is a POST that stores nothing": ["POST /encode", "POST /decode", "POST /tasks:token", "tool create_token"],
    "It has an effect only with authentication, which the twins run without": ["tool revoke_tokens"],
    "It changes where a whole deployment stores its logs, which all stories share": [
        *("tool configure_object_store", "tool configure_shared_fs", "tool configure_local_storage"),
        *("tool enable_write_buffer", "tool disable_write_buffer", "tool configure_replication", "tool cluster_configure_wal"),
    ],
    "A standalone broker has only the mode `local`, with which a topic does not fail over": ["tool set_topic_storage_mode"],
    "Seed nodes join and become voters without it": ["tool add_node", "tool promote_node"],
    "It would move topics during operations, and not between them": ["tool configure_load_manager"],
    "A new cluster has nothing to finalize": ["tool finalize_upgrade"],
    "It needs a running move, and time decides how many messages that has moved": ["sqs CancelMessageMoveTask"],
    "It is no client RPC. Administration is checked by its operations": ["rpc /danube_admin.*", "rpc /danube.control.v1.*"],
}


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


def missing(succeeded: set[str]) -> list[str]:
    """Also lists each operation of a story that has never run without a refusal."""
    operations = {kind.coverage_name(name) for kind in KINDS for name in kind.operations()}
    return sorted(call for call in (mutating_calls() | operations) - succeeded if not is_excused(call))
