"""Tests of the twins' own checks, without a broker."""

import fnmatch
import re
import unittest
from itertools import chain
from types import SimpleNamespace

from twins import REPOSITORY, coverage
from twins.client import UNKNOWN_OUTCOME, Refused, Unavailable, is_all_busy, is_success
from twins.differences import Allowed, Comparison
from twins.shorten import shorten
from twins.side import Offset, Side
from twins.story import Difference, Step, Story
from twins.wave import Failure, Script

JUMP = 1 << 32


class Manual(unittest.TestCase):
    def test_it_states_exactly_the_allowed_differences(self):
        page = (REPOSITORY / "docs/reference/behaviour/cluster.md").read_text()
        section = page.split("### What may change\n")[1].split("\n#")[0]
        _header, *rows = re.findall(r"^\| (.+?) \|", section, re.MULTILINE)
        self.assertEqual(rows, [each.value for each in Allowed])

    def test_the_code_names_each_allowed_difference_and_no_other(self):
        code = "".join(file.read_text() for file in (REPOSITORY / "interop/twins/twins").rglob("*.py"))
        self.assertEqual(set(re.findall(r"Allowed\.([A-Z_]+)", code)), set(Allowed.__members__))


class Coverage(unittest.TestCase):
    def test_a_call_of_each_list_is_missing_until_it_has_succeeded(self):
        calls = {"tool purge_topic", "POST /topics:pull", "sqs PurgeQueue", "rpc /danube.task.v1.Tasks/ParkTask"}
        self.assertEqual(set(coverage.missing(set())) - set(coverage.missing(calls)), calls)

    def test_each_excuse_names_a_call(self):
        calls = coverage.mutating_calls()
        for pattern in chain(*coverage.EXCUSED.values()):
            self.assertTrue(fnmatch.filter(calls, pattern), pattern)

    def test_a_refusal_in_the_body_is_no_success(self):
        self.assertTrue(is_success({"stale": [], "results": [{"id": "/s1/jobs@0"}]}))
        self.assertFalse(is_success({"stale": ["receipt"]}))
        self.assertFalse(is_success({"entries": [{"results": [{"error": {"kind": "invalid"}}]}]}))


class Comparing(unittest.TestCase):
    def test_offsets_become_ranks_and_counts_stay(self):
        side = Side(None)
        side.offsets["/s1/jobs"] = [0, JUMP + 1]
        response = {"id": f"/s1/jobs@{JUMP + 1}", "cursor": JUMP + 1, "ready": JUMP + 1}
        self.assertEqual(side.normalize(response, "/s1/jobs"), {"id": "/s1/jobs#1", "cursor": "#1", "ready": JUMP + 1})
        self.assertEqual(side.localize(["/tasks/s1/jobs#1", Offset("/s1/jobs#1")]), [f"/tasks/s1/jobs@{JUMP + 1}", JUMP + 1])

    def test_an_identifier_may_neither_change_nor_be_used_again(self):
        comparison = Comparison()
        for expected, found, differs in [("a", "x", False), ("a", "x", False), ("a", "y", True), ("b", "x", True)]:
            self.assertEqual(any(comparison.differences({"idempotency_key": expected}, {"idempotency_key": found})), differs)

    def test_a_time_may_neither_change_nor_vanish(self):
        comparison = Comparison()
        for found, differs in [(50_000, False), (50_001, False), (60_000, True), (0, True)]:
            self.assertEqual(any(comparison.differences({"published": 10_000}, {"published": found})), differs)

    def test_a_read_may_lag_after_a_write_but_not_after_a_disturbance(self):
        story = Story("s1", [Side(None), Side(None)])
        responses = iter([1, 0, 1, 1])
        self.assertRaises(Difference, story.read, "read", lambda _: next(responses))
        story.write("write", lambda _: {})
        responses = iter([1, 0, 1, 1])
        self.assertEqual(story.read("read", lambda _: next(responses)), 1)
        self.assertEqual(story.late_reads, 1)

    def test_a_refusal_on_one_side_is_a_difference(self):
        story = Story("s1", [Side(None), Side(None)])

        def call(side):
            if side is story.sides[1]:
                raise Refused("precondition", "no")
            return {}

        self.assertRaises(Difference, story.write, "write", call)

    def test_only_after_an_unknown_outcome_the_cluster_may_respond_as_to_a_repeat(self):
        def create(standalone, cluster):
            story = Story("s1", [Side(None), Side(SimpleNamespace(name="cluster"))])

            def call(side):
                response = (cluster if side is story.sides[1] else standalone).pop(0)
                if isinstance(response, Exception):
                    raise response
                return response

            return story.write("create", call)

        created, exists, unknown = {"is_new": True}, Refused("exists", "no"), Unavailable(UNKNOWN_OUTCOME)
        self.assertEqual(create([created], [unknown, created]), created)
        self.assertEqual(create([created, exists], [unknown, exists]), created)
        self.assertRaises(Difference, create, [created, exists], [Unavailable("no leader"), exists])
        self.assertRaises(Difference, create, [created, exists], [unknown, Refused("invalid", "no")])


class Settling(unittest.TestCase):
    def test_only_a_request_that_is_busy_as_a_whole_is_sent_again(self):
        request = {"record": [{"receipt": "a"}], "ack": ["b"]}

        def refused(**types):
            return {"refused": [{"receipt": receipt, "type": kind} for receipt, kind in types.items()]}

        self.assertTrue(is_all_busy(request, refused(a="Busy", b="Busy")))
        self.assertFalse(is_all_busy(request, refused(a="Busy")))
        self.assertFalse(is_all_busy(request, refused(a="Busy", b="IndexGap")))
        self.assertFalse(is_all_busy({"ack": []}, {}))


class Shortening(unittest.TestCase):
    def test_it_keeps_only_the_steps_and_the_disturbance_that_matter(self):
        def replay(scripts, disturbances):
            at = disturbances.index("restart") + 1
            return [
                Failure(script, disturbances[: len(script.chapters) - 1], "parent", "", [])
                for script in scripts
                if Step("pull", 0) in chain(*script.chapters[:at]) and Step("ack", 0) in chain(*script.chapters[at:])
            ]

        names = ["begin", "pull", "ack", "end"]
        chapters = [[Step(name, 0), *(Step(f"after {name}", seed) for seed in range(10))] for name in names]
        del chapters[-1][1:]
        [failure] = replay([Script(Story, 1, chapters)], ["move", "restart", "failover"])
        shortened = shorten(failure, replay, rounds=10)
        self.assertEqual(shortened.disturbances, ["restart"])
        self.assertEqual([step.operation for step in chain(*shortened.script.chapters)], names)
