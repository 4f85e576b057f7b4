"""Names in the calls about a task, and what follows a task to its successors."""

import unittest
from typing import Any
from urllib.parse import quote

from brokers import Broker, wait_until
from harness import Api, PatientApi, assert_becomes, ok
from parents import Parent, echo, expire_history, fail, orphan
from test_output import DONE, GAP, OutputCase, Reader, more
from test_steps import apply, chunks, spawn, take
from test_task_pages import each, ids

NAME = "a/b@17 <x>"


def start(api: Api, topic: str, name: str = NAME, **fields: Any) -> str:
    return api.call(f"/topics{topic}:start", task_name=name, message={"text": "first"}, **fields)["task"]


def named(topic: str, name: str = NAME) -> str:
    return f"{topic}@name:{quote(name, safe='')}"


def continued(api: Api, topic: str, lease: Any, *output: str) -> Any:
    """Ends a task with a successor, and returns the delivery of that."""
    successor = {"topic": topic, "messages": [{"text": "next"}], "is_successor": True}
    entry = {"receipt": lease["receipt"], "index": 0, "name": "continue", "tag": "continue", "spawn": successor}
    apply(api, record=[entry], emit=[chunks(lease, 0, *output)] if output else [], ack=[lease["receipt"]])
    row = api.task(lease["id"])
    assert row["state"] == "waiting" or "continued_as" in row, row
    return take(api, topic)


def followed(api: Api, task: str) -> Any:
    partition, offset = task.split("@")
    return api.call(f"/topics{partition}:results", offsets=[int(offset)])["tasks"][0]


class Chains(OutputCase):
    def chain(self, *outputs: str) -> list[Any]:
        """Returns the deliveries of a named chain, whose finished links have emitted `outputs`."""
        start(self.api, self.topic)
        links = [take(self.api, self.topic)]
        for output in outputs:
            links.append(continued(self.api, self.topic, links[-1], *output))
        return links

    def test_results_and_readers_follow_successors_and_their_retries(self) -> None:
        first, silent, failing = self.chain("a", "")
        by_id, by_name = self.follow(first["id"]), self.follow(named(self.topic))
        apply(self.api, emit=[chunks(failing, 0, "b")])
        fail(self.api, failing)
        dead = ("end", {"state": "dead_lettered", "error_type": "NoPaper"})
        self.assertEqual((list(by_id), list(by_name)), ([more("a"), more("b"), dead], [more("b"), dead]))

        self.api.call(f"/tasks{named(self.topic)}:retry")
        retry = take(self.api, self.topic)
        self.assertEqual(followed(self.api, first["id"])["retried_as"], retry["id"])
        reader = self.follow(first["id"])
        last = continued(self.api, self.topic, retry, "c")
        echo(self.api, [last])
        expected = [more("a"), more("b"), more("c"), DONE]
        self.assertEqual(list(reader), expected)
        for index, after in enumerate(reader.ids[:-1]):
            self.assertEqual(list(self.follow(first["id"], after=after)), expected[index + 1 :])
        for link in (first, silent, failing, retry):
            row = self.api.task(link["id"], wait_ms=60_000)
            self.assertEqual((row["id"], row["continued_as"], row["result"]["text"]), (link["id"], last["id"], "next"))
        start(self.api, self.topic, restart=True)
        self.assertEqual(list(self.follow(named(self.topic), after=by_name.ids[0])), expected[2:])

    def with_previous(self, **query: str) -> Reader:
        return self.follow(named(self.topic), include_previous="true", **query)

    def say(self, text: str) -> None:
        start(self.api, self.topic, signal={"name": "message", "id": text})

    def end_with(self, lease: Any, output: str) -> None:
        apply(self.api, emit=[chunks(lease, 0, output)], ack=[lease["receipt"]])

    def test_a_reader_can_begin_with_the_predecessor_and_resume_anywhere(self) -> None:
        *_, last = self.chain("a", "b")
        self.end_with(last, "c")
        self.assertEqual(list(self.follow(named(self.topic), include_previous="false")), [more("c"), DONE])
        reader, expected = self.with_previous(), [more("b"), more("c"), DONE]
        self.assertEqual(list(reader), expected)
        for index, after in enumerate(reader.ids[:-1]):
            self.assertEqual(list(self.with_previous(after=after)), expected[index + 1 :])
        self.assert_error(self.api.get(f"/tasks{named(self.topic)}:output?include_previous=1"), 400, "`true` or `false`")

    def test_a_task_whose_untaken_signal_has_started_the_next_is_its_predecessor(self) -> None:
        start(self.api, self.topic)
        first = take(self.api, self.topic)
        self.say("late")
        early = self.with_previous()
        self.end_with(first, "a")
        self.end_with(take(self.api, self.topic), "b")
        for reader in (early, self.with_previous()):
            self.assertEqual(list(reader), [more("a"), more("b"), DONE])

    def test_a_new_session_has_no_predecessor_but_gets_the_readers_of_the_old(self) -> None:
        self.say("one")
        self.end_with(take(self.api, self.topic), "a")
        old = self.with_previous()
        self.assertEqual(list(old), [more("a"), DONE])
        self.say("two")
        self.end_with(continued(self.api, self.topic, take(self.api, self.topic), "b"), "c")
        self.say("three")
        self.end_with(take(self.api, self.topic), "d")
        self.assertEqual(list(self.with_previous()), [more("d"), DONE])
        self.assertEqual(list(self.with_previous(after=old.ids[0])), [*map(more, "bcd"), DONE])
        self.assertEqual(list(self.follow(named(self.topic), after=old.ids[0])), [DONE])

    def test_the_predecessor_of_a_retry_is_the_failed_task(self) -> None:
        start(self.api, self.topic)
        failing = take(self.api, self.topic)
        apply(self.api, emit=[chunks(failing, 0, "a")])
        fail(self.api, failing)
        assert_becomes(lambda: self.api.task(failing["id"])["state"], "dead_lettered")
        self.say("anyone?")
        self.end_with(take(self.api, self.topic), "later")
        self.api.call(f"/tasks{failing['id']}:retry", take_name=True)
        self.end_with(take(self.api, self.topic), "b")
        self.assertEqual(list(self.with_previous()), [more("a"), more("later"), more("b"), DONE])

    def test_a_reader_gets_the_tasks_between_a_failed_successor_and_its_retry(self) -> None:
        _, failing = self.chain("a")
        apply(self.api, emit=[chunks(failing, 0, "b")])
        fail(self.api, failing)
        assert_becomes(lambda: self.api.task(failing["id"])["state"], "dead_lettered")
        self.say("anyone?")
        self.end_with(continued(self.api, self.topic, take(self.api, self.topic), "c"), "d")
        self.api.call(f"/tasks{failing['id']}:retry", take_name=True)
        self.end_with(take(self.api, self.topic), "e")
        reader, expected = self.with_previous(), [*map(more, "bcde"), DONE]
        self.assertEqual(list(reader), expected)
        for index, after in enumerate(reader.ids[:-1]):
            self.assertEqual(list(self.with_previous(after=after)), expected[index + 1 :])
        self.assertEqual(list(self.follow(failing["id"])), [more("b"), more("e"), DONE])

    def test_a_reader_resumes_after_the_end_of_a_session(self) -> None:
        self.say("one")
        self.end_with(take(self.api, self.topic), "a")
        old, plain = self.with_previous(), self.follow(named(self.topic))
        self.assertEqual((list(old), list(plain), plain.ids[-1]), ([more("a"), DONE], [more("a"), DONE], "end"))
        resume = f"/tasks{named(self.topic)}:output?after={old.ids[-1]}"
        self.assertEqual(self.api.get(f"{resume}&include_previous=true").status_code, 204)
        self.say("two")
        self.end_with(take(self.api, self.topic), "b")
        self.assertEqual(list(self.with_previous(after=old.ids[-1])), [more("b"), DONE])
        self.assertEqual(self.api.get(resume).status_code, 204)

    def test_the_expired_output_of_a_predecessor_is_a_gap(self) -> None:
        _, last = self.chain("a")
        apply(self.api, emit=[chunks(last, 0, "b", is_workflow=True)])
        self.broker.ctl("topics", "configure", self.topic, "--queue", "keep_output=1s")
        assert_becomes(lambda: next(self.with_previous()), GAP)
        reader = self.with_previous()
        self.assertEqual(next(reader), GAP)
        self.assertEqual(next(event for event in reader if event != GAP), more("b"))

    def test_a_row_keeps_its_session_after_its_message_is_gone(self) -> None:
        first, middle, last = self.chain("", "")
        for _ in range(2):
            self.api.call(f"/tasks{first['id']}:signal", name="late")
        echo(self.api, [last])
        self.broker.ctl("topics", "purge", self.topic, "--yes")
        assert_becomes(lambda: self.api.task(last["id"]).get("untaken_signals"), {"late": 2})
        assert_becomes(lambda: self.broker.metric(f'danube_task_signals_untaken_total{{topic="{self.topic}"}}'), 2)
        fields = ("state", "attempts", "task_name", "first_task", "continued_as")
        self.assertEqual(
            [tuple(map(row.get, fields)) for row in each(self.api, topic=self.topic, root=first["id"])],
            [
                ("done", 1, NAME, first["id"], None),
                ("done", 1, NAME, first["id"], last["id"]),
                ("done", 1, NAME, None, middle["id"]),
            ],
        )
        self.assertEqual(ids(each(self.api, topic=self.topic, task_name=NAME)), [last["id"]])
        self.assertEqual(ids(each(self.api, topic=self.topic, task_name=NAME, state="running")), [])

    def test_any_link_cancels_its_chain_but_no_later_task_of_its_name(self) -> None:
        first, middle, _ = self.chain("", "")
        self.assertEqual(self.api.call(f"/tasks{middle['id']}:cancel"), {"interrupted": 1})
        self.assertEqual(self.api.task(first["id"], wait_ms=60_000)["state"], "cancelled")
        start(self.api, self.topic, restart=True)
        later = continued(self.api, self.topic, take(self.api, self.topic))
        self.api.call(f"/tasks{first['id']}:cancel")
        self.assertEqual(self.api.task(later["id"])["state"], "running")

    def test_the_first_id_outlasts_its_history(self) -> None:
        first, middle, last = self.chain("a", "b")
        self.broker.ctl("topics", "configure", self.topic, "--queue", "keep_finished=1s")
        wait_until(lambda: "continued_as" not in (row := self.api.task(middle["id"])) and row.get("is_expired"))
        row = followed(self.api, first["id"])
        self.assertEqual((row["state"], row["continued_as"]), ("running", last["id"]))
        reader = self.follow(first["id"])
        apply(self.api, emit=[chunks(last, 0, "c", is_workflow=True)])
        self.assertEqual(next(reader), GAP)
        self.assertEqual(next(event for event in reader if event != GAP), more("c"))

    def test_a_parent_joins_the_last_link_also_from_the_archive(self) -> None:
        children = f"{self.topic}-children"
        parent = Parent(self.api, self.topic)
        parent.spawn(children, "one")
        echo(self.api, [continued(self.api, children, take(self.api, children))])
        self.assertEqual(parent.results(1), ["next"])

        parent.spawn(children, "two")
        child = take(self.api, children)
        orphan(parent)
        echo(self.api, [continued(self.api, children, continued(self.api, children, child))])
        expire_history(self.api, children, child["id"])
        assert_becomes(lambda: followed(self.api, child["id"]).get("result", {}).get("text"), "next")

    def test_cancelling_an_expired_link_is_incomplete(self) -> None:
        middle = continued(self.api, self.topic, self.start())
        continued(self.api, self.topic, middle)
        self.broker.ctl("topics", "purge", self.topic, "--yes")
        self.api.call(f"/topics{self.topic}:start", task_name="other", message={"text": ""})
        self.broker.ctl("topics", "configure", self.topic, "--queue", "keep_finished=1s")
        assert_becomes(
            lambda: self.api.post(f"/tasks{middle['id']}:cancel", json={}).json().get("error", {}).get("reason"),
            "cancel_incomplete",
        )

    def test_a_subtree_is_paged_after_its_messages_are_gone(self) -> None:
        lease = self.start()
        tree = [lease["id"]]
        for _ in range(3):
            apply(self.api, record=[spawn(lease, 0, self.topic, {"text": "child"})])
            child = take(self.api, self.topic)
            echo(self.api, [lease])
            tree.append(child["id"])
            lease = child
        echo(self.api, [lease])
        self.broker.ctl("topics", "purge", self.topic, "--yes")
        self.assertCountEqual(ids(each(self.api, root=tree[1])), tree[1:])


class SecuredCluster(unittest.TestCase):
    @classmethod
    def setUpClass(cls) -> None:
        cls.brokers = cls.enterClassContext(Broker.cluster(secured=True))

    def setUp(self) -> None:
        self.topic = f"/default/{self._testMethodName}"
        self.brokers[0].ctl_until_done("topics", "create", self.topic, "--intent", "task_queue", "--partitions", "3")
        self.apis = self.clients(self.brokers[0].admin_token())

    def clients(self, token: str) -> list[Api]:
        return [self.enterContext(PatientApi(broker, token)) for broker in self.brokers]

    def test_a_name_works_through_any_broker(self) -> None:
        for api in self.apis:
            start(api, self.topic, restart=True)
            lease = continued(api, self.topic, take(api, self.topic))
            path = f"/tasks{named(self.topic)}"
            spelled = f"{self.topic}@name:{NAME}"
            assert_becomes(
                lambda api=api, task=spelled: ids(ok(api.get("/tasks", params={"task": task}))["tasks"]), [lease["id"]]
            )
            self.assertEqual(ids(each(api, topic=self.topic, task_name=NAME)), [lease["id"]])
            self.assertEqual(ok(api.get(f"{path}:steps"))["entries"][0]["tag"], "origin")
            self.assertIn(f"`{lease['id']}` is not held", api.post(f"{path}:accept", json={}).text)
            api.broker.ctl_until_done("tasks", "park", spelled)
            api.broker.ctl_until_done("tasks", "resume", spelled)
            api.call(f"/topics{self.topic}:cancel", task_name=NAME)
            self.assertEqual(api.task(lease["id"])["state"], "cancelled")
            for verb in ("cancel", "token", "accept", "retry"):
                self.assertEqual(api.post(f"/tasks{named(self.topic, 'other')}:{verb}", json={}).status_code, 404, verb)

    def test_a_token_covers_successors_but_no_predecessor_or_neighbour(self) -> None:
        api = self.apis[0]
        first = start(api, self.topic)
        own = continued(api, self.topic, take(api, self.topic), "earlier")
        token = api.call(f"/tasks{named(self.topic)}:token", may_cancel=True)["token"]
        other = api.publish(first.split("@")[0])
        apply(api, emit=[chunks(take(api, self.topic), 0, "secret")])
        later = continued(api, self.topic, own, "a")
        last = continued(api, self.topic, later, "b")
        for holder in self.clients(token):
            for task in (first, other, named(self.topic, "other")):
                self.assertEqual(holder.get(f"/tasks{task}:output", stream=True).status_code, 403, task)
                self.assertEqual(holder.post(f"/tasks{task}:cancel", json={}).status_code, 403, task)
            holder.call(f"/topics{self.topic}:cancel", root=later["id"])
            self.assertEqual(api.task(last["id"])["state"], "cancelled")
            expected = [more("a"), more("b"), ("end", {"state": "cancelled", "error_type": "Cancelled"})]
            self.assertEqual(self.read(holder, own["id"]), expected)
            self.assertEqual(self.read(holder, later["id"]), expected[1:])
            self.assertEqual(self.read(holder, named(self.topic)), expected[2:])
            self.assertEqual(self.read(holder, named(self.topic), include_previous="true"), expected[1:])
            self.assertEqual(self.read(holder, own["id"], include_previous="true"), expected)
            for task in (first, other):
                self.assertEqual(self.read(holder, own["id"], after=task.split("@")[1] + "_"), [GAP, *expected])
        start(api, self.topic, signal={"name": "message"})
        self.assertEqual(self.read(holder, own["id"], include_previous="true"), expected)

    def read(self, api: Api, task: str, **query: str) -> list[Any]:
        with api.get(f"/tasks{task}:output", params=query, stream=True) as response:
            return list(Reader(response))
