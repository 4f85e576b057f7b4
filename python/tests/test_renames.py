"""Which changes of a workflow's step names hold an interrupted task."""

import json
import unittest

from danube_tasks._steps.renames import ENTRY_NAME, Renames
from danube_tasks._steps.replay import Replay
from danube_tasks._wire import StepEntry


def renames_after(versions, names, attempt):
    """`versions` has the names and the attempt of each list in the log."""
    renames = Renames()
    renames.names = tuple(names)
    renames.attempt = attempt
    for index, (listed, listed_in) in enumerate(versions):
        value = json.dumps({"names": list(listed), "language": "python"}).encode()
        renames.add(StepEntry(tag="again", name=ENTRY_NAME, value=value, index=index, position=index + 1, attempt=listed_in))
    return renames


def replay_of(listed, entries, names, attempt):
    """Replays a log of attempt 1 that lists the step names `listed`, and then has `entries`, in code with `names`."""
    replay = Replay()
    replay.path.renames.names = tuple(names)
    replay.path.renames.attempt = attempt
    listing = {"tag": "again", "name": ENTRY_NAME, "value": json.dumps({"names": listed, "language": "python"}).encode()}
    for index, entry in enumerate([listing, *entries]):
        replay.add(StepEntry(**{"kind": "step", "value": b"{}", "index": index, "position": index + 1, "attempt": 1, **entry}))
    replay.path.frontier.loaded = replay.next_index
    return replay


class StepNames(unittest.TestCase):
    def test_only_a_new_name_in_place_of_an_interrupted_one_is_held(self):
        cases = {
            "renamed": ([("ab", 1)], "ax", 2, "x"),
            "not interrupted": ([("ab", 1)], "ax", 1, ""),
            "added": ([("ab", 1)], "abx", 2, ""),
            "removed": ([("ab", 1)], "a", 2, ""),
            "one of two places": ([("aa", 1)], "ax", 2, "x"),
            "two deploys later": ([("ab", 1), ("abc", 2)], "acx", 2, "cx"),
            "interrupted after the rename": ([("ab", 1), ("ax", 1)], "ax", 2, ""),
            "rolled back after both were interrupted": ([("ab", 1), ("ax", 2)], "ab", 3, ""),
            "retried by an operator": ([("ab", 0)], "ax", 1, "x"),
        }
        for case, (versions, names, attempt, held) in cases.items():
            renames = renames_after(versions, names, attempt)
            self.assertEqual("".join(name for name in names if any(renames.to(name, lambda old: False))), held, case)

    def test_versions_that_crash_by_turns_do_not_renew_their_retries(self):
        needs = [renames_after([("a", 1), ("b", 2)], names, 3).needs_entry() for names in "abc"]
        self.assertEqual(needs, [False, False, True])

    def test_a_patch_takes_no_error_of_the_handler_for_an_interrupted_step(self):
        held = {"tag": "again", "name": "held on error"}
        cases = {
            "every step has its result": (["load"], [], 2, False),
            "a step has none": (["load", "pay"], [], 2, True),
            "one of two places has none": (["load", "load"], [], 2, True),
            "a computed name": (["load", "pay {}"], [], 2, True),
            "held": (["load", "pay"], [held], 1, False),
            "held, failed and retried": (["load", "pay"], [{**held, "attempt": 0}], 1, False),
            "a crash after the hold": (["load", "pay"], [held], 2, True),
            "failed": (["load", "pay"], [{"tag": "failed", "name": "handler"}], 2, False),
        }
        for case, (listed, ending, attempt, is_interrupted) in cases.items():
            replay = replay_of(listed, [{"tag": "step", "name": "load"}, *ending], [*listed, "look"], attempt)
            self.assertEqual(replay.path.was_interrupted_at(1, was_reached_before=True), is_interrupted, case)
