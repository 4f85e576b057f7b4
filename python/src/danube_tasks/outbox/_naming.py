"""How a row holds the name of its task: as a member of `attributes` that is not a string.

A relay that knows no names therefore refuses the row and keeps it. It would ignore a new column, and publish without the name.
"""

from .._task_name import Naming, check_task_name

NAMED_TASK = "x-danube-named-task"
# The extra bytes that a row with a task name counts in a batch's size, so that a batch has fewer than 48. Each needs its own RPC.
NAMED_ROW_COST = 16 << 10


def parse_naming(member: object) -> Naming:
    """Parses a row's task name. Raises `ValueError` or `Refused` if the row was written incorrectly with plain SQL."""
    if isinstance(member, dict) and member.keys() <= {"name", "restart"}:
        name = member.get("name")
        restart = member.get("restart", False)
        if isinstance(name, str) and isinstance(restart, bool):
            return Naming(check_task_name(name), restart)
    raise ValueError(f'`{NAMED_TASK}` is not an object such as {{"name": "order-42", "restart": false}}')
