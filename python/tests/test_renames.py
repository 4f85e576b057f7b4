"""Which changes of a workflow's step names hold an interrupted task."""

import json
import unittest

from danube_tasks._steps.renames import ENTRY_NAME, Renames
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
