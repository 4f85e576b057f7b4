"""The step log and the output of a task, as a worker without a library uses them."""

from collections.abc import Callable
from typing import Any

from brokers import Broker, wait_until
from harness import Api, BrokerCase, events, ok
from parents import Parent, echo, expire_history, orphan

KIB = 1 << 10
MIB = 1 << 20
LONG_LEASE_MS = 600_000


def step(lease: Any, index: int, name: str = "", text: str = "", **fields: Any) -> dict[str, Any]:
    return {"receipt": lease["receipt"], "index": index, "name": name or f"s{index}", "value": {"text": text}, **fields}


def spawn(lease: Any, index: int, topic: str, *messages: dict[str, Any]) -> dict[str, Any]:
    return {"receipt": lease["receipt"], "index": index, "name": "ask", "spawn": {"topic": topic, "messages": messages}}


def chunks(lease: Any, index: int, *values: Any, **fields: Any) -> dict[str, Any]:
    return {"receipt": lease["receipt"], "index": index, "chunks": values, **fields}


def wait(lease: Any, seen: int, **fields: Any) -> dict[str, Any]:
    return {"receipt": lease["receipt"], "seen": seen, **fields}


def take(api: Api, topic: str) -> Any:
    (lease,) = api.pull(topic, lease_ms=LONG_LEASE_MS, backoff_ms=1)
    return lease


def apply(api: Api, **lists: Any) -> None:
    settled = api.settle(**lists)
    assert settled == {"stale": [], "extended": []}, settled


def refusal(api: Api, **lists: Any) -> tuple[str, str]:
    (refused,) = api.settle(**lists)["refused"]
    return refused["type"], refused["message"]


def read(api: Api, task: str, **query: Any) -> Any:
    return ok(api.get(f"/tasks{task}:steps", params=query))


def names(api: Api, task: str) -> list[str]:
    return [entry["name"] for entry in read(api, task)["entries"]]


class StepsCase(BrokerCase):
    def start(self) -> Any:
        self.api.publish(self.topic)
        return take(self.api, self.topic)

    def signal(self, task: str, name: str = "go", **fields: Any) -> Any:
        return self.api.post(f"/tasks{task}:signal", json={"name": name, **fields})

    def assert_refused(self, kind: str, text: str, **lists: Any) -> None:
        found, message = refusal(self.api, **lists)
        self.assertEqual(found, kind, message)
        self.assertIn(text, message)


class Recording(StepsCase):
    def test_the_next_delivery_reads_what_was_recorded(self) -> None:
        self.api.publish(self.topic, headers={"Danube-Attr-X-Delivery-Steps": "7"})
        pulled = self.api.post(f"{self.path}:pull", json={"subscription": "workers", "wait_ms": 60_000, "backoff_ms": 1})
        self.assertEqual(pulled.headers["X-Danube-Steps"], "true")
        (first,) = ok(pulled)["messages"]
        self.assertNotIn("steps", first)
        self.assertEqual(read(self.api, first["id"])["entries"], [])
        plan = step(first, 0, "plan", tag="step", ran_ms=12, value={"text": "aé", "content_type": "text/plain"})
        failure = step(first, 1, value={"base64": "//8="}, is_failure=True)
        apply(self.api, record=[plan, failure], nack=[{"receipt": first["receipt"]}])
        second = take(self.api, self.topic)
        self.assertEqual((second["steps"], second["attributes"]), (2, {}))
        log = read(self.api, first["id"])
        self.assertEqual((log["len"], log["is_expired"]), (2, False))
        self.assertTrue(all(first["publish_time"] <= entry.pop("at") <= log["now"] for entry in log["entries"]))
        common = {"kind": "step", "attempt": 1}
        self.assertEqual(
            log["entries"],
            [
                common
                | {
                    "position": 1,
                    "index": 0,
                    "name": "plan",
                    "is_failure": False,
                    "tag": "step",
                    "ran_ms": 12,
                    "value": {"text": "aé", "content_type": "text/plain"},
                },
                common
                | {
                    "position": 2,
                    "index": 1,
                    "name": "s1",
                    "is_failure": True,
                    "tag": "",
                    "ran_ms": 0,
                    "value": {"base64": "//8=", "content_type": ""},
                },
            ],
        )
        self.assertEqual([entry["position"] for entry in read(self.api, first["id"], after=1)["entries"]], [2])
        self.assertEqual(read(self.api, first["id"], after=9)["entries"], [])
        cut, whole = read(self.api, first["id"], value_bytes_max=2)["entries"]
        self.assertEqual((cut["value"]["text"], cut["cut_from"], whole.get("cut_from")), ("a", 3, None))

    def test_a_repeat_is_confirmed_and_a_gap_is_refused(self) -> None:
        lease = self.start()
        apply(self.api, record=[step(lease, 0)], emit=[chunks(lease, 0, "a")])
        apply(self.api, record=[step(lease, 0, "again"), step(lease, 1)], emit=[chunks(lease, 0, "b"), chunks(lease, 1, {})])
        self.assertEqual(refusal(self.api, record=[step(lease, 3)])[0], "IndexGap")
        self.assertEqual(refusal(self.api, emit=[chunks(lease, 3, "d")])[0], "IndexGap")
        self.assertEqual(names(self.api, lease["id"]), ["s0", "s1"])
        task = self.api.task(lease["id"])
        self.assertEqual((task["steps"], task["output_records"]), (2, 2))

    def test_a_lost_lease_neither_records_nor_emits_nor_parks(self) -> None:
        lost = self.start()
        apply(self.api, nack=[{"receipt": lost["receipt"]}])
        current = take(self.api, self.topic)
        settled = self.api.settle(emit=[chunks(lost, 0, "a")], record=[step(lost, 0, "late")], park=[wait(lost, 0)])
        self.assertEqual(settled, {"stale": [lost["receipt"]] * 3, "extended": []})
        apply(self.api, record=[step(current, 0)])
        task = self.api.task(lost["id"])
        self.assertEqual((task["state"], task.get("output_records"), names(self.api, lost["id"])), ("running", None, ["s0"]))

    def test_a_refusal_undoes_everything_of_its_task_and_nothing_of_another(self) -> None:
        bad, good = self.start(), self.start()
        settled = self.api.settle(
            extend=[{"receipt": bad["receipt"], "status": "almost"}],
            emit=[chunks(bad, 0, "a"), chunks(good, 0, "a")],
            record=[step(bad, 0), step(good, 0), step(bad, 2)],
            ack=[{"receipt": lease["receipt"], "result": {"text": "7"}} for lease in (bad, good)],
        )
        self.assertEqual([(each["receipt"], each["type"]) for each in settled.pop("refused")], [(bad["receipt"], "IndexGap")])
        self.assertEqual(settled, {"stale": [], "extended": []})
        untouched, done = self.api.task(bad["id"]), self.api.task(good["id"])
        keys = ("state", "status", "steps", "output_records")
        self.assertEqual([untouched.get(key) for key in keys], ["running", "", None, None])
        self.assertEqual([done[key] for key in keys], ["done", "", 1, 1])
        self.assertEqual(names(self.api, good["id"]), ["s0"])
        apply(self.api, ack=[bad["receipt"]])

    def test_retries_count_from_the_last_attempt_that_recorded_a_step(self) -> None:
        task = self.api.publish(self.topic)
        for attempt in range(1, 5):
            (lease,) = self.api.pull(self.topic, lease_ms=LONG_LEASE_MS, retries=1, backoff_ms=1)
            self.assertEqual(lease["attempt"], attempt)
            apply(self.api, record=[step(lease, attempt - 1)] if attempt < 4 else [], nack=[{"receipt": lease["receipt"]}])
        self.assertEqual(self.api.task(task, wait_ms=60_000)["state"], "dead_lettered")
        self.assertEqual(names(self.api, task), ["s0", "s1", "s2"])

    def test_bad_entries_change_nothing(self) -> None:
        lease = self.start()
        ack = [lease["receipt"]]
        for bad in (step(lease, 0) | {"name": ""}, step(lease, 0, "n" * 257), step(lease, 0, tag="t" * 33)):
            self.assert_refused("Invalid", "", record=[bad], ack=ack)
        self.assert_refused("Invalid", "", emit=[chunks(lease, 0, "a", part="p" * 257)], ack=ack)
        self.assert_refused("Invalid", "", park=[wait(lease, 0, yes_or_no=True)])
        for text, lists in {
            "`record[0]`: a payload needs": {"record": [step(lease, 0, value={})]},
            "not both": {"record": [spawn(lease, 0, self.topic, {"text": ""}) | {"value": {"text": ""}}]},
            "`record[0].spawn.messages[1]`": {"record": [spawn(lease, 0, self.topic, {"text": ""}, {})]},
            "needs `seen`": {"park": [{"receipt": lease["receipt"], "outcomes": 1}]},
        }.items():
            self.assert_error(self.api.post("/settle", json=lists | {"ack": ack}), 400, text)
        for fields in ({"name": ""}, {"name": "n" * 257}, {"id": "i" * 257}, {"value": {}}, {"subscription": "s" * 256}):
            self.assertEqual(self.signal(lease["id"], **fields).status_code, 400, fields)
        for missing in (f"{self.topic}@1", f"{self.topic}-missing@0"):
            self.assertEqual((self.signal(missing).status_code, self.api.get(f"/tasks{missing}:steps").status_code), (404, 404))
        self.assertEqual(self.signal(lease["id"], subscription="missing").status_code, 404)
        self.assertEqual((self.api.task(lease["id"])["state"], read(self.api, lease["id"])["len"]), ("running", 0))

    def test_a_spawn_is_validated_like_a_publish(self) -> None:
        lease = self.start()
        small, typed, volatile, missing = (f"{self.topic}-{name}" for name in ("small", "typed", "volatile", "missing"))
        self.broker.ctl("topics", "create", small, "--intent", "task_queue", "--partitions", "2")
        self.broker.ctl("topics", "configure", small, "--limit", "max_message_size=2000")
        self.broker.register_schema("number", {"type": "integer"})
        self.api.call(f"/topics{typed}:create")
        options = ["--subject", "number", "--validation-policy", "enforce", "--enable-payload-validation"]
        self.broker.ctl("topics", "configure-schema", typed, *options)
        self.api.call(f"/topics{volatile}:batch", messages=[{"text": ""}], create_as="non_reliable")
        fine = {"text": "1"}
        for topic, message, text in (
            (small, {"text": "x" * 3000}, "child 1"),
            (typed, {"text": "[]"}, "does not match schema subject `number`"),
            (missing, {"text": "", "attributes": {"x-danube-priority": "urgent!"}}, "x-danube-priority"),
            (volatile, fine, "stores no messages"),
            ("no name", fine, 'step "ask"'),
        ):
            self.assert_refused("Invalid", text, record=[spawn(lease, 0, topic, fine, message)], ack=[lease["receipt"]])
        self.assertEqual(refusal(self.api, record=[spawn(lease, 0, missing)])[0], "Invalid")
        self.assertIn(refusal(self.api, record=[spawn(lease, 0, missing, *[fine] * 1001)])[0], ("Invalid", "StepTooLarge"))
        self.assert_refused("StepTooLarge", "ask", record=[spawn(lease, 0, missing, *[{"text": "x" * 600 * KIB}] * 2)])
        self.assertFalse(self.api.has_topic(missing))
        self.assertEqual(read(self.api, lease["id"])["len"], 0)

        apply(self.api, record=[spawn(lease, 0, typed, fine, fine), spawn(lease, 1, missing, fine)], ack=[lease["receipt"]])
        spawns = [(each["kind"], each["topic"], each["count"]) for each in read(self.api, lease["id"])["entries"]]
        self.assertEqual(spawns, [("spawn", typed, 2), ("spawn", missing, 1)])
        self.assertTrue(self.api.has_topic(missing))

    def test_an_oversized_entry_is_refused_for_good(self) -> None:
        lease = self.start()
        self.assert_refused("StepTooLarge", "huge", record=[step(lease, 0, "huge", "x" * (MIB + 1))])
        self.assert_refused("OutputTooLarge", "", emit=[chunks(lease, 0, "x" * 256 * KIB)])
        self.assertEqual(self.signal(lease["id"], value={"text": "x" * (MIB + 1)}).status_code, 400)
        apply(self.api, record=[step(lease, 0, "large", "x" * (MIB - KIB))], emit=[chunks(lease, 0, "x" * 255 * KIB)])

    def test_a_log_has_ten_thousand_entries_and_is_read_in_pages(self) -> None:
        lease = self.start()
        apply(self.api, record=[step(lease, index) for index in range(10_000)])
        self.assert_refused("StepLogFull", "last", record=[step(lease, 10_000, "last")])
        self.assertEqual(self.signal(lease["id"]).status_code, 409)
        apply(self.api, ack=[lease["receipt"]])
        found: list[str] = []
        while page := read(self.api, lease["id"], after=len(found))["entries"]:
            found += [entry["name"] for entry in page]
        self.assertEqual(found, [f"s{index}" for index in range(10_000)])

    def test_a_task_with_full_output_can_continue(self) -> None:
        lease = self.start()
        for first in range(0, 100_000, 10_000):
            apply(self.api, emit=[chunks(lease, index) for index in range(first, first + 10_000)])
        self.assert_refused("OutputTooLarge", "100000 records", emit=[chunks(lease, 100_000)])
        apply(self.api, record=[step(lease, 0)], ack=[lease["receipt"]])

    def test_signals_leave_half_of_the_bytes_to_the_worker(self) -> None:
        lease = self.start()
        text = "x" * (MIB - KIB)
        self.assertEqual([self.signal(lease["id"], value={"text": text}).status_code for _ in range(33)], [200] * 32 + [409])
        for index in range(32):
            apply(self.api, record=[step(lease, index, text=text)])
        self.assert_refused("StepLogFull", "last", record=[step(lease, 32, "last", text)])
        page = read(self.api, lease["id"])
        self.assertEqual(page["len"], 64)
        self.assertLessEqual(len(page["entries"]), 3)


class Signals(StepsCase):
    def test_a_signal_is_kept_from_the_publish_on(self) -> None:
        task = self.api.publish(self.topic)
        ok(self.signal(task, "early", id="click-81", value={"text": "true", "content_type": "application/json"}))
        lease = take(self.api, self.topic)
        self.assertEqual(lease["steps"], 1)
        ok(self.signal(task, "running"))
        early, running = read(self.api, task)["entries"]
        self.assertTrue(early.pop("at") <= running["at"] and early.pop("principal"))
        value = {"text": "true", "content_type": "application/json"}
        expected = {"position": 1, "kind": "signal", "name": "early", "id": "click-81", "value": value, "is_failure": False}
        self.assertEqual(early, expected)
        # Signals take no index.
        apply(self.api, record=[step(lease, 0)], ack=[lease["receipt"]])
        self.assertEqual(self.signal(task).status_code, 409)
        self.assertEqual(names(self.api, task), ["early", "running", "s0"])

    def test_the_repeat_of_a_taken_signal_succeeds_after_the_end(self) -> None:
        lease = self.start()
        ok(self.signal(lease["id"], id="click-81"))
        taken = step(lease, 0, text='{"signal": "go", "number": 1}', tag="wait")
        apply(self.api, record=[taken], ack=[lease["receipt"]])
        ok(self.signal(lease["id"], id="click-81"))
        self.assert_error(self.signal(lease["id"], id="click-82"), 409, "has ended")
        self.assertEqual(names(self.api, lease["id"]), ["go", "s0"])

    def test_a_signal_sent_just_before_the_park_is_not_missed(self) -> None:
        first = self.start()
        ok(self.signal(first["id"]))
        apply(self.api, park=[wait(first, 0)])
        second = take(self.api, self.topic)
        self.assertEqual((second["steps"], second.get("answer")), (1, None))
        apply(self.api, park=[wait(second, 1, reason="waiting for more")])
        parked = self.api.task(first["id"])
        self.assertEqual((parked["state"], parked["detail"]), ("parked", "waiting for more"))
        ok(self.signal(first["id"]))
        third = take(self.api, self.topic)
        self.assertEqual((third["steps"], third["attempt"], third.get("answer")), (2, first["attempt"], None))

    def test_a_wait_ends_at_its_timeout_and_not_for_the_workers_own_entries(self) -> None:
        first = self.start()
        apply(self.api, record=[step(first, 0)], park=[wait(first, 0, timeout_ms=1)])
        second = take(self.api, self.topic)
        self.assertEqual((second["steps"], second.get("answer")), (1, None))
        apply(self.api, record=[step(second, 1)], park=[wait(second, 1, outcomes=1)])
        self.assertEqual(self.api.task(first["id"])["state"], "parked")

    def test_a_waiting_task_takes_no_answer_and_a_bare_resume_wakes_it(self) -> None:
        lease = self.start()
        task = lease["id"]
        # The libraries send JSON's null for no answer.
        for bare in ({}, {"answer": "bnVsbA=="}):
            apply(self.api, park=[wait(lease, 0)])
            refused = self.api.post(f"{self.path}:resume", json={"task": task, "approved": True})
            self.assert_error(refused, 409, "tasks signal")
            self.assertEqual(self.api.task(task)["state"], "parked")
            ok(self.api.post(f"{self.path}:resume", json={"task": task, **bare}))
            lease = take(self.api, self.topic)
            self.assertEqual((lease["id"], lease.get("answer")), (task, None))

    def test_a_signal_does_not_answer_a_question(self) -> None:
        lease = self.start()
        apply(self.api, park=[{"receipt": lease["receipt"], "reason": "ok?"}])
        ok(self.signal(lease["id"]))
        self.assertEqual(self.api.task(lease["id"])["state"], "parked")

    def test_a_cancelled_task_takes_no_signal_even_if_nothing_has_read_it(self) -> None:
        task = self.api.publish(self.topic)
        self.api.call(f"{self.path}:cancel", root=task)
        self.assert_error(self.signal(task), 409, "cancelled")

    def test_a_signal_reaches_the_retry_of_its_task(self) -> None:
        lease = self.start()
        apply(self.api, nack=[{"receipt": lease["receipt"], "error": {"message": "no paper", "permanent": True}}])
        wait_until(lambda: self.api.task(lease["id"])["state"] == "dead_lettered")
        self.assertEqual(self.signal(lease["id"]).status_code, 409)
        self.broker.ctl("tasks", "retry", lease["id"])
        retry = take(self.api, self.topic)
        ok(self.signal(lease["id"]))
        self.assertEqual(names(self.api, retry["id"]), ["go"])

    def test_a_signal_goes_to_every_subscription_or_to_the_named_one(self) -> None:
        self.create_topic()
        for name in ("a", "b"):
            self.api.call(f"{self.path}:pull", subscription=name)
        task = self.api.publish(self.topic)
        ok(self.signal(task, "all"))
        ok(self.signal(task, "one", subscription="b"))
        self.assertEqual([read(self.api, task, subscription=name)["len"] for name in ("a", "b")], [1, 2])

    def test_the_copies_of_a_signal_are_limited(self) -> None:
        self.create_topic()
        for number in range(17):
            self.api.call(f"{self.path}:subscribe", subscription=f"s{number}")
        task = self.api.publish(self.topic)
        value = {"text": "x" * MIB}
        self.assert_error(self.signal(task, value=value), 400, "17 subscriptions")
        ok(self.signal(task, value=value, subscription="s0"))
        ok(self.signal(task))
        self.assertEqual([read(self.api, task, subscription=name)["len"] for name in ("s0", "s1")], [2, 1])

    def test_signals_count_against_the_rate_of_their_topic(self) -> None:
        self.create_topic()
        self.broker.ctl("topics", "configure", self.topic, "--limit", "max_publish_rate=1")
        # Overdraws the rate by many minutes.
        task = self.api.call(f"{self.path}:batch", messages=[{"text": ""}] * 1000)["results"][0]["id"]
        self.assert_error(self.signal(task), 429, "max_publish_rate")

    def test_a_repeated_publish_passes_the_rate_of_its_topic_and_brings_nothing_with_it(self) -> None:
        self.create_topic()
        self.broker.ctl("topics", "configure", self.topic, "--limit", "max_publish_rate=1")
        first = {"producer": "p", "sequence": 1, "messages": [{"text": ""}] * 900}
        stored = self.api.call(f"{self.path}:batch", **first)["results"]
        self.assertEqual(self.api.call(f"{self.path}:batch", **first)["results"], stored)
        longer = {**first, "messages": [{"text": ""}] * 901}
        self.assert_error(self.api.post(f"{self.path}:batch", json=longer), 409, "not a repeat")
        self.assert_error(self.api.post(f"{self.path}:batch", json={**first, "sequence": 901}), 429, "max_publish_rate")
        self.assertEqual(len(self.broker.payloads(self.topic)), 900)


def create_shipped_queue(api: Api, name: str, is_wanted: Callable[[str], bool]) -> str:
    """Creates `wal_shipped` queues until one is placed on a broker whose id `is_wanted`."""
    for number in range(40):
        topic = f"/default/{name}-{number}"
        api.broker.ctl("topics", "create", topic, "--intent", "task_queue", "--persistence", "wal_shipped")
        if is_wanted(api.broker.ctl_json("topics", "describe", topic)["partitions"][0]["broker_id"]):
            return topic
    raise AssertionError("no queue was placed on the wanted broker")


class Durability(StepsCase):
    def check_survival(self, api: Api, disrupt: Callable[[], None]) -> None:
        """`disrupt` ends the owner of the topic."""
        for _ in range(3):
            api.publish(self.topic)
        running, parked, done = (take(api, self.topic) for _ in range(3))
        api.call(f"/tasks{running['id']}:signal", name="go")
        leases = (running, parked, done)
        steps = [step(lease, 0, text="kept") for lease in leases]
        apply(api, record=steps, emit=[chunks(lease, 0, "a") for lease in leases], park=[wait(parked, 1)], ack=[done["receipt"]])
        before = [read(api, lease["id"])["entries"] for lease in leases]
        disrupt()
        wait_until(lambda: all(api.get(f"/tasks{lease['id']}:steps").ok for lease in leases))
        self.assertEqual([read(api, lease["id"])["entries"] for lease in leases], before)
        more = {"record": [step(running, 0, "again"), step(running, 1)], "emit": [chunks(running, 0), chunks(running, 1)]}
        # The topic of the output may still be failing over.
        wait_until(lambda: api.post("/settle", json=more).json() == {"stale": [], "extended": []})
        self.assertEqual((names(api, running["id"]), api.task(running["id"])["output_records"]), (["go", "s0", "s1"], 2))
        self.assertEqual(api.task(parked["id"])["state"], "parked")
        api.call(f"/tasks{parked['id']}:signal", name="go")
        resumed = take(api, self.topic)
        self.assertEqual((resumed["id"], resumed["steps"]), (parked["id"], 2))

    def test_logs_and_waits_survive_a_restart(self) -> None:
        self.check_survival(self.api, self.broker.restart)

    def test_logs_and_waits_survive_a_failover(self) -> None:
        with Broker.cluster() as brokers:
            brokers[0].ctl("topics", "create", self.topic, "--intent", "task_queue")
            (partition,) = brokers[0].ctl_json("topics", "describe", self.topic)["partitions"]
            lines = brokers[0].ctl("brokers", "list").splitlines()
            listed = next(line for line in lines if line.startswith(partition["broker_id"]))
            owner = next(broker for broker in brokers if f"{broker.grpc} " in listed)
            with Api(next(broker for broker in brokers if broker is not owner)) as api:
                api.publish(self.topic)
                chat = take(api, self.topic)
                stream = events(self.enterContext(api.get(f"/tasks{chat['id']}:output", stream=True)))
                apply(api, emit=[chunks(chat, 0, "before")])
                self.assertIn("before", next(stream)["data"])
                parent = Parent(api, create_shipped_queue(api, "parents", lambda at: at == partition["broker_id"]))
                children = create_shipped_queue(api, "children", lambda at: at != partition["broker_id"])
                dead = Parent(api, self.topic)
                late = create_shipped_queue(api, "late", lambda at: at != partition["broker_id"])
                dead.spawn(late, "late")
                orphan(dead)

                def kill_at_the_first_child() -> None:
                    parent.spawn(children, "once")
                    api.pull_all(children, 1)
                    owner.kill()

                self.check_survival(api, kill_at_the_first_child)
                wait_until(lambda: api.get(f"/tasks{parent.id}:steps").ok)
                self.assertEqual(parent.children(), [f"{children}@0"])
                apply(api, emit=[chunks(chat, 1, "after")], ack=[chat["receipt"]])
                self.assertEqual([event["data"] for event in stream], ['{"part":"main","chunks":["after"]}', '{"state":"done"}'])

                [child] = api.pull_all(late, 1)
                echo(api, [child])
                expire_history(api, late, child["id"])
                wait_until(lambda: api.post(f"/topics{self.topic}-dlq:results", json={"offsets": [0]}).ok)
                dead.id = api.broker.ctl_json("tasks", "retry", dead.id)["new_task"]
                wait_until(lambda: api.get(f"/tasks{dead.id}:steps").ok)
                self.assertEqual(dead.results(1), ["late"])
