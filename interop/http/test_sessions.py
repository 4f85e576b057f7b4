"""Names, signal with start, and continuing, as a client and a worker without a library use them."""

import json
import unittest
from concurrent.futures import ThreadPoolExecutor
from typing import Any

from brokers import Broker, wait_until
from harness import Api, assert_becomes, events, ok
from parents import fail
from sessions import ODD_NAME, Link, Session, SessionCase, message
from test_steps import MIB, apply, chunks, names, refusal, wait

NAME = "x-original-task-name"
FIRST = "x-original-first-task"


def listed(api: Api, **query: str) -> list[str]:
    return [task["id"] for task in ok(api.get("/tasks", params=query))["tasks"]]


class Names(SessionCase):
    def test_a_name_has_one_task_until_a_finished_one_is_restarted(self) -> None:
        first = f"{self.topic}@0"
        existing = {"task": first, "is_new": False}
        self.assertEqual(self.session.start(), {"task": first, "is_new": True})
        self.assertEqual(self.session.start("second", restart=True), existing)
        link = self.session.pull()
        self.assertEqual((link.lease["text"], link.lease["attributes"][NAME]), ("first", ODD_NAME))
        self.assertEqual(self.session.start("second", restart=True), existing)
        link.finish("42")
        self.assertEqual(self.session.start("second"), existing)
        self.assertEqual(self.session.task()["result"]["text"], "42")
        self.assertEqual(self.api.post(f"{self.session.path}:signal", json=message("late")).status_code, 409)

        restarted = {"task": f"{self.topic}@1", "is_new": True}
        self.assertEqual(self.session.start("second", restart=True, request_id="r"), restarted)
        self.session.pull().finish()
        self.assertEqual(self.session.start("second", restart=True, request_id="r"), restarted)
        self.assertEqual(self.api.task(first, wait_ms=1)["result"]["text"], "42")

    def test_a_name_works_before_the_first_worker(self) -> None:
        task = self.session.start()["task"]
        self.session.signal("a")
        self.assertEqual(self.session.say("b"), {"task": task, "is_new": False})
        found = self.session.task()
        self.assertEqual((found["id"], found["task_name"], found["state"]), (task, ODD_NAME, "waiting"))
        self.assertEqual(listed(self.api, topic=self.topic, task_name=ODD_NAME), [task])
        self.assertEqual(self.session.pull().signals(), ["a", "b"])

    def test_every_route_takes_a_name(self) -> None:
        link = self.run_first("a")
        path = self.session.path
        self.assertEqual(names(self.api, self.session.in_path), ["message"])
        self.assertEqual(listed(self.api, task=self.session.spelling), [link.id])
        self.api.call(f"{path}:token")
        self.assert_error(self.api.post(f"{path}:accept", json={}), 409, "held")
        apply(self.api, emit=[chunks(link.lease, 0, "hello")], park=[{"receipt": link.receipt}])
        with self.api.get(f"{path}:output", stream=True) as output:
            self.assertTrue(any("hello" in event["data"] for event in events(output)))
        self.api.call(f"{self.path}:resume", task=self.session.spelling)
        fail(self.api, self.session.pull().lease)
        self.assertEqual(self.session.task(wait_ms=60_000)["state"], "dead_lettered")
        retry = self.api.call(f"{path}:retry")["new_task"]
        self.assertEqual(self.session.task()["id"], retry)
        for route, body in [(f"{path}:cancel", {}), (f"{self.path}:cancel", {"task_name": ODD_NAME})]:
            self.session.pull()
            self.assertEqual(self.api.call(route, **body)["interrupted"], 1)
            self.assertEqual(self.session.task(wait_ms=60_000)["state"], "cancelled")
            self.assertTrue(self.session.start(restart=True)["is_new"])

    def test_an_unknown_name_is_not_found(self) -> None:
        self.api.publish(self.topic, headers={f"Danube-Attr-{NAME}": "forged", f"Danube-Attr-{FIRST}": "0"})
        self.assertEqual(self.session.pull().lease["attributes"], {})
        path = f"/tasks{self.topic}@name:forged"
        for verb in ["", ":steps", ":output"]:
            self.assert_error(self.api.get(path + verb), 404, "forged")
        for verb, body in [("signal", message("a")), ("token", {}), ("cancel", {}), ("retry", {}), ("accept", {})]:
            self.assert_error(self.api.post(f"{path}:{verb}", json=body), 404, "forged")
        self.assertEqual(listed(self.api, task_name="forged"), [])

    def test_similar_names_are_distinct(self) -> None:
        texts = ["a", "A", " a", "a ", "0", "steps", "a:steps", "name:a", "/", "%2F", "..", "é", "e\u0301", "é" * 128]
        sessions = [Session(self.api, self.topic, text) for text in texts]
        self.assertTrue(all(session.start()["is_new"] for session in sessions))
        self.assertEqual([session.task()["task_name"] for session in sessions], texts)

    def test_only_the_name_of_a_finished_task_expires(self) -> None:
        self.create_topic()
        self.broker.ctl("topics", "configure", self.topic, "--queue", "keep_finished=1s")
        unfinished = Session(self.api, self.topic, "unfinished")
        unfinished.start()
        unfinished.pull()
        self.run_first().finish()
        assert_becomes(lambda: self.api.get(self.session.path).status_code, 404)
        self.assertTrue(self.session.start()["is_new"])
        self.assertFalse(unfinished.start()["is_new"])

    def test_concurrent_starts_of_a_new_queue_make_one_task(self) -> None:
        def say(text: str) -> Any:
            with Api(self.broker) as api:
                return Session(api, self.topic).say(text)

        texts = [str(number) for number in range(16)]
        with ThreadPoolExecutor(len(texts)) as senders:
            started = list(senders.map(say, texts))
        self.assertEqual({each["task"] for each in started}, {f"{self.topic}@0"})
        self.assertEqual(sum(each["is_new"] for each in started), 1)
        self.assertCountEqual(self.session.pull().signals(), texts)

    def test_the_name_selects_the_partition(self) -> None:
        self.create_topic("--partitions", "3")
        partitions = set()
        for number in range(8):
            session = Session(self.api, self.topic, f"order-{number}")
            task = session.start(message={"text": "", "key": "same"})["task"]
            self.assertEqual(session.start(message={"text": "", "key": str(number)})["task"], task)
            session.signal("a")
            session.pull().continue_with()
            link = session.pull()
            self.assertEqual((link.id.split("@")[0], link.signals()), (task.split("@")[0], ["a"]))
            self.assertEqual(listed(self.api, topic=self.topic, task_name=session.name), [link.id])
            partitions.add(task.split("@")[0])
        self.assertEqual(len(partitions), 3)
        # One partition is no way to give a name to a second task.
        for partition in partitions:
            response = self.api.post(f"/topics{partition}:start", json=session.request())
            self.assertTrue(response.status_code == 400 or ok(response)["task"] == link.id, response.text)

    def test_bad_input_is_refused_and_stores_nothing(self) -> None:
        self.create_topic()
        bad: list[dict[str, Any]] = [{"task_name": text} for text in ["", "x" * 257, "a\nb", "a\x00", "\x7f", "\x85"]]
        bad += [
            {"message": {}},
            {"message": {"text": "", "attributes": {"x-danube-dedup-key": "k"}}},
            {"message": {"text": "", "attributes": {"x-danube-priority": "soon"}}},
            {"message": {"text": "x" * (MIB + 1)}, "signal": message("a")},
            {"request_id": "x" * 257},
            {"signal": message("a", name="")},
            {"signal": message("a", id="x" * 257)},
            {"signal": message("a", subscription="workers")},
            {"signal": message("x" * (MIB + 1), id="large")},
        ]
        for fields in bad:
            response = self.api.post(f"{self.path}:start", json=self.session.request(**fields))
            self.assertEqual(response.status_code, 400, f"{str(fields)[:100]}: {response.text}")
        self.assert_error(
            self.api.post(f"{self.path}:start", json=self.session.request(), headers={"Danube-Key": "k"}), 400, "key"
        )
        for text in ["", "%0A", "x" * 257, "user:42"]:
            self.assert_error(self.api.get(f"/tasks{self.topic}@name:{text}"), 400, "name")
        for body in [{}, {"root": "a", "task_name": "a"}, {"task_name": ""}]:
            self.assertEqual(self.api.post(f"{self.path}:cancel", json=body).status_code, 400)
        self.assertEqual(self.session.start(), {"task": f"{self.topic}@0", "is_new": True})


class Signals(SessionCase):
    def assert_last(self, task: str, state: str, untaken: int = 0) -> None:
        """Asserts how `task` has ended, and that no other has got its name."""
        self.assertEqual(self.api.task(task, wait_ms=60_000)["state"], state)
        self.assertEqual(self.session.start()["task"], task)
        assert_becomes(lambda: self.api.task(task).get("untaken_signals"), {"message": untaken} if untaken else None)

    def test_a_signal_wakes_the_unfinished_task_and_replaces_a_finished_one(self) -> None:
        link = self.run_first()
        apply(self.api, park=[wait(link.lease, 0)])
        self.assertEqual(self.session.say("a"), {"task": link.id, "is_new": False})
        link = self.session.pull()
        link.take(1)
        link.finish()
        self.assert_last(link.id, "done")
        self.assertTrue(self.session.say("b")["is_new"])
        link = self.session.pull()
        self.assertEqual((link.lease["text"], link.signals()), ("for b", ["b"]))

    def test_untaken_signals_with_start_begin_the_next_task_in_order(self) -> None:
        first = self.run_first()
        for text in "abc":
            self.session.say(text)
        first.take(1)
        first.finish("mine")
        self.session.signal("d")
        second = self.session.pull()
        self.assertEqual((second.lease["text"], second.signals()), ("for b", ["b", "c", "d"]))
        ended = self.api.task(first.id, wait_ms=60_000)
        self.assertEqual((ended["result"]["text"], ended.get("continued_as"), ended.get("untaken_signals")), ("mine", None, None))

    def test_a_signal_starts_at_most_one_task(self) -> None:
        for text in "abc":
            self.session.say(text)
        for text in "abc":
            link = self.session.pull()
            self.assertEqual(link.lease["text"], f"for {text}")
            link.continue_with()
            link = self.session.pull()
            link.finish()
        self.assertEqual(self.session.start()["task"], link.id)
        tasks = [self.api.task(f"{self.topic}@{offset}") for offset in range(6)]
        self.assertEqual(sum(task.get("untaken_signals", {}).get("message", 0) for task in tasks), 3)

    def test_the_repeat_of_a_taken_signal_starts_nothing(self) -> None:
        self.session.say("a")
        link = self.session.pull()
        link.take(1)
        self.session.say("a")
        link.finish()
        self.assertEqual(self.session.say("a")["task"], link.id)
        self.assert_last(link.id, "done")
        self.session.say("b")
        self.session.say("a")
        self.assertEqual(self.session.pull().signals(), ["b"])

    def test_a_success_shows_its_untaken_signals(self) -> None:
        link = self.run_first("a", "b", "b", "c")
        link.take(1, 2)
        link.record("message#2", "unwait")
        link.finish()
        self.assert_last(link.id, "done", untaken=2)

    def test_any_other_end_shows_them_and_starts_nothing(self) -> None:
        def drop(link: Link) -> None:
            self.broker.ctl("topics", "set-failure-policy", link.topic, "--subscription", "workers", "--poison-policy", "drop")
            fail(self.api, link.lease)

        seek = ["--subscription", "workers", "--to", "latest", "--yes"]
        ends = {
            "failure": ("dead_lettered", lambda link: fail(self.api, link.lease)),
            "drop": ("dropped", drop),
            "cancel": ("cancelled", lambda link: self.api.call(f"/tasks{link.id}:cancel")),
            "purge": ("discarded", lambda link: self.broker.ctl("topics", "purge", link.topic, "--yes")),
            "seek": ("discarded", lambda link: self.broker.ctl("topics", "seek", link.topic, *seek)),
        }
        for way, (state, end) in ends.items():
            with self.subTest(way):
                self.session = Session(self.api, f"{self.topic}-{way}")
                link = self.run_first("a", "b")
                self.session.say("c")
                link.take(1)
                end(link)
                self.assert_last(link.id, state, untaken=2)
                self.assertTrue(self.session.say("d")["is_new"])
                self.assertEqual(self.session.pull().signals(), ["d"])

    def test_a_task_that_expires_before_its_start_shows_its_signal(self) -> None:
        late = {"text": "", "attributes": {"x-danube-expires-at-ms": "1"}}
        task = self.session.start(message=late, signal=message("a"))["task"]
        self.api.publish(self.topic)
        self.assertNotEqual(self.session.pull().id, task)
        self.assert_last(task, "discarded", untaken=1)

    def test_an_unnamed_task_shows_a_bounded_number_of_names(self) -> None:
        task = self.api.publish(self.topic)
        for number in range(23):
            self.api.call(f"/tasks{task}:signal", name=f"s{number:02}")
        apply(self.api, ack=[self.session.pull().receipt])
        assert_becomes(lambda: self.api.task(task).get("untaken_signals"), {f"s{number:02}": 1 for number in range(20)} | {"": 3})

    def test_a_signal_to_a_duplicate_reaches_the_original_or_is_refused(self) -> None:
        original, duplicate = (self.api.publish(self.topic, headers={"Idempotency-Key": "chat"}) for _ in range(2))
        self.api.call(f"/tasks{duplicate}:signal", **message("early"))
        link = self.session.pull()
        self.assertEqual(link.id, original)
        assert_becomes(link.signals, ["early"])
        status = self.api.post(f"/tasks{duplicate}:signal", json=message("late")).status_code
        self.assertIn((status, link.signals()), [(200, ["early", "late"]), (409, ["early"])])


class Continuing(SessionCase):
    def test_a_successor_has_the_name_the_options_and_the_untaken_signals(self) -> None:
        kept = {"x-danube-priority": "high", "x-danube-fairness-key": "acme", "x-danube-concurrency": "1", "locale": "hu"}
        self.session.start(message={"text": "", "key": "k", "attributes": kept | {"content-type": "text/csv"}})
        self.session.signal("a", "b", "c")
        first = self.session.pull()
        first.take(2)
        first.continue_with("state")
        self.api.call(f"/tasks{first.id}:signal", **message("d"))
        second = self.session.pull()
        self.assertEqual((second.lease["text"], second.lease["key"], second.index), ("state", "k", 0))
        self.assertEqual(second.signals(), ["a", "c", "d"])
        self.assertLessEqual((kept | {NAME: ODD_NAME, FIRST: "0"}).items(), second.lease["attributes"].items())
        self.assertNotIn("content-type", second.lease["attributes"])
        self.assertNotEqual(second.lease["idempotency_key"], first.lease["idempotency_key"])
        self.assertEqual(self.session.task()["first_task"], first.id)
        ended = self.api.task(first.id)
        self.assertEqual((ended["state"], ended["continued_as"], ended.get("untaken_signals")), ("done", second.id, None))
        second.finish("42")
        self.assertEqual(self.api.task(first.id, wait_ms=60_000)["result"]["text"], "42")

    def test_an_id_counts_once_across_links(self) -> None:
        link = self.run_first("a", "b", "c")
        for left in ["b", "c"], ["c"], []:
            link.take(1)
            link.continue_with()
            self.session.signal("a", "b", "c")
            link = self.session.pull()
            self.assertEqual(link.signals(), left)

    def test_every_signal_is_applied_once_and_in_order_while_tasks_continue_and_end(self) -> None:
        def send(sender: int) -> None:
            with Api(self.broker) as api:
                for number in range(100):
                    Session(api, self.topic).say(json.dumps([sender, number]))

        applied: list[Any] = []
        with ThreadPoolExecutor(3) as senders:
            sent = senders.map(send, range(3))
            while len(applied) < 300:
                link = self.session.pull()
                texts = link.signals()[:10]
                link.take(*range(1, len(texts) + 1))
                applied += map(json.loads, texts)
                if texts and not link.id.endswith(("3", "7")):
                    link.continue_with()
                else:
                    link.finish()
            list(sent)
        for sender in range(3):
            self.assertEqual([number for author, number in applied if author == sender], list(range(100)))

    def test_deferred_tasks_wait_for_the_end_of_the_last_link(self) -> None:
        target = f"{self.topic}-cleanup"
        link = self.run_first()
        link.defer("thank", target, "done")
        link.defer("refund", target, "failed")
        for _ in range(2):
            link.continue_with()
            link = self.session.pull()
        fail(self.api, link.lease)
        (refund,) = self.api.pull(target)
        self.assertEqual((refund["text"], refund["attributes"]["x-danube-deferred-by"]), ("refund", link.id))
        self.assertEqual(self.broker.payloads(target), [b"refund"])

    def test_the_first_id_of_an_unnamed_chain_signals_and_cancels_its_last_link(self) -> None:
        first = self.api.publish(self.topic)
        for _ in range(3):
            self.session.pull().continue_with()
        self.api.call(f"/tasks{first}:signal", **message("a"))
        self.assertEqual(self.session.pull().signals(), ["a"])
        self.api.call(f"/tasks{first}:cancel")
        self.assertEqual(self.api.task(first, wait_ms=60_000)["state"], "cancelled")

    def test_a_bad_successor_is_refused_with_its_ack(self) -> None:
        link = self.run_first()
        deduplicated = {"text": "", "attributes": {"x-danube-dedup-key": "k"}}
        for changes in [
            {"topic": "/default/other"},
            {"on": ["done"]},
            {"messages": [{"text": ""}] * 2},
            {"messages": [deduplicated]},
        ]:
            self.assertEqual(refusal(self.api, record=[link.successor(**changes)], ack=[link.receipt])[0], "Invalid", changes)
        for lists in [
            {"record": [link.successor()]},
            {"record": [link.successor()], "nack": [{"receipt": link.receipt}]},
            {"record": [link.successor()], "ack": [{"receipt": link.receipt, "result": {"text": "42"}}]},
            {"record": [link.successor(), link.successor() | {"index": 1}], "ack": [link.receipt]},
        ]:
            self.assertEqual(refusal(self.api, **lists)[0], "Invalid", lists)
        self.assertEqual((self.session.task()["state"], link.entries()), ("running", []))

    def test_a_queue_with_two_subscriptions_refuses_names_and_successors(self) -> None:
        self.api.call(f"/topics{self.topic}:batch", messages=[{"text": "plain"}])
        link = self.session.pull()
        audit = [self.topic, "--subscription", "audit"]
        self.broker.ctl("topics", "create-subscription", *audit)
        self.assertIn("one subscription", refusal(self.api, record=[link.successor()], ack=[link.receipt])[1])
        self.assert_error(self.api.post(f"/topics{self.topic}:start", json=self.session.request()), 409, "one subscription")
        self.broker.ctl("topics", "unsubscribe", *audit)
        link.continue_with()
        self.assert_error(
            self.api.post(f"/topics{self.topic}:pull", json={"subscription": "other"}), 409, "only one subscription"
        )

    def test_a_deduplicated_task_cannot_continue(self) -> None:
        self.api.call(f"/topics{self.topic}:batch", messages=[{"text": "", "attributes": {"x-danube-dedup-key": "k"}}])
        link = self.session.pull()
        self.assertIn("deduplication key", refusal(self.api, record=[link.successor()], ack=[link.receipt])[1])

    def test_a_repeated_request_signals_once_also_after_the_end(self) -> None:
        link = self.run_first()
        for _ in range(2):
            self.session.start(signal=message("a", id=""), request_id="a")
        self.assertEqual(link.signals(), ["a"])
        link.take(1)
        link.finish()
        self.api.call(f"/tasks{link.id}:signal", **message("a"))
        self.assert_error(self.api.post(f"/tasks{link.id}:signal", json=message("b")), 409, "has ended")

    def test_a_session_survives_a_crash_after_each_step(self) -> None:
        finished = Session(self.api, self.topic, "finished")
        finished.start()
        finished.pull().finish()
        first = self.session.say("a")["task"]
        self.session.say("b")
        self.broker.restart()
        link = self.session.pull()
        link.take(1)
        link.continue_with()
        self.broker.restart()
        self.api.call(f"/tasks{first}:signal", **message("a"))
        link = self.session.pull()
        self.assertEqual((link.lease["text"], link.signals()), ("next", ["b"]))
        link.finish()
        self.broker.restart()
        link = self.session.pull()
        self.assertEqual((link.lease["text"], link.signals()), ("for b", ["b"]))
        self.assertEqual(listed(self.api, topic=self.topic), [link.id])
        self.broker.stop()
        self.broker.start()
        self.assertEqual((self.session.start()["task"], finished.start()["is_new"]), (link.id, False))


class Tenants(unittest.TestCase):
    def test_names_and_successors_need_the_permissions_of_a_publish(self) -> None:
        broker = self.enterContext(Broker(secured=True))
        producer, consumer, stranger = (
            Session(self.enterContext(Api(broker, broker.grant(permission.lower(), permission))), "/default/chat")
            for permission in ["Produce", "Consume", "Lookup"]
        )
        producer.say("a")
        for name in ODD_NAME, "unknown":
            session = Session(stranger.api, "/default/chat", name)
            self.assertEqual(consumer.api.post("/topics/default/chat:start", json=session.request()).status_code, 403)
            self.assertEqual(consumer.api.post(f"{session.path}:signal", json=message("b")).status_code, 403)
            self.assertEqual(producer.api.post(f"{session.path}:cancel", json={}).status_code, 403)
            self.assertEqual(producer.api.get(f"{session.path}:steps").status_code, 403)
            self.assertEqual(stranger.api.get(session.path).status_code, 403)
        link = consumer.pull()
        self.assertIn("produce", link.entries()[-1]["principal"])
        self.assertIn("Produce", refusal(consumer.api, record=[link.successor()], ack=[link.receipt])[1])
        reader = self.enterContext(Api(broker, producer.api.call(f"{producer.path}:token")["token"]))
        self.assertEqual(consumer.api.call(f"{consumer.path}:cancel")["interrupted"], 1)
        following = producer.say("c")["task"]
        for task, status in [(link.id, 200), (following, 403), (producer.in_path, 403)]:
            with reader.get(f"/tasks{task}:output", stream=True) as output:
                self.assertEqual(output.status_code, status, task)

    def test_starts_and_successors_count_against_the_publish_quota(self) -> None:
        broker = self.enterContext(Broker(secured=True, environment={"DANUBE_AUTH__MAX_PUBLISH_RATE": "5"}))
        api = self.enterContext(Api(broker, broker.grant("prolific", "Produce,Consume")))
        session = Session(api, "/default/chat")
        session.start()
        link = session.pull()
        # Overdraws the quota by minutes.
        api.call("/topics/default/filler:batch", messages=[{"text": ""}] * 1000)
        for fields in [{"task_name": "other"}, {"signal": message("a")}]:
            self.assertEqual(api.post("/topics/default/chat:start", json=session.request(**fields)).status_code, 429)
        self.assertEqual(api.post(f"{session.path}:signal", json=message("a")).status_code, 429)
        self.assertEqual(refusal(api, record=[link.successor()], ack=[link.receipt])[0], "Busy")

    def test_the_names_of_a_greedy_tenant_leave_room_for_another(self) -> None:
        config = {"limits": {"state_bytes": 16 << 10}, "bootstrap_namespaces": ["greedy", "quiet"]}
        broker = self.enterContext(Broker(secured=True, config=config))
        greedy, quiet = (
            self.enterContext(Api(broker, broker.grant(name, "Produce", resource=f"/{name}/**"))) for name in ["greedy", "quiet"]
        )
        started: list[Session] = []

        def is_refused() -> bool:
            for _ in range(20):
                session = Session(greedy, "/greedy/chat", f"{len(started):0256}")
                response = greedy.post("/topics/greedy/chat:start", json=session.request())
                if not response.ok:
                    self.assertEqual((response.status_code, "limits.state_bytes" in response.text), (429, True), response.text)
                    return True
                started.append(session)
            return False

        wait_until(is_refused, "new names are refused")
        self.assertEqual(started[0].start(), {"task": "/greedy/chat@0", "is_new": False})
        self.assertTrue(Session(quiet, "/quiet/chat").say("a")["is_new"])
