"""Publishing, leases, tasks and bad input on one broker."""

from concurrent.futures import ThreadPoolExecutor

from cloudevents.core.bindings.http import HTTPMessage, from_http_event, to_binary_event, to_structured_event
from cloudevents.core.v1.event import CloudEvent
from harness import Api, BrokerCase, ok


class Queues(BrokerCase):
    def test_headers_become_the_key_and_attributes(self) -> None:
        headers = {"Danube-Key": "k", "Danube-Attr-City": "Győr".encode(), "Content-Type": "image/png", "Cookie": "a=b"}
        self.assertEqual(self.api.publish(self.topic, b"\xff", headers), f"{self.topic}@0")
        [message] = self.api.pull(self.topic, lease_ms=90_000)
        self.assertEqual([message.get(name) for name in ("text", "base64", "key", "lease_ms")], [None, "/w==", "k", 90_000])
        self.assertEqual(message["attributes"], {"city": "Győr", "content-type": "image/png"})
        self.assertIn("task_queue", self.broker.ctl("topics", "describe", self.topic))

    def test_the_default_content_type_of_curl_is_kept_only_for_a_form(self) -> None:
        form = {"content-type": "application/x-www-form-urlencoded"}
        texts = ['{"a":"b=c"}', "hello", "", "https://example.org/?page=2", "aGVsbG8=", "a+k/aA==", "<a/b=c>"]
        forms = ["a=1&b=%20", "url=https://example.org/?page=2", "a=", "a[]=aGk="]
        for payload, attributes in [(text, {}) for text in texts] + [(text, form) for text in forms]:
            self.api.publish(self.topic, payload.encode(), form)
            pulled = self.api.post(f"{self.path}:pull", data='{"subscription":"s","wait_ms":60000}', headers=form)
            [message] = ok(pulled)["messages"]
            self.assertEqual((message["text"], message["attributes"]), (payload, attributes))

    def test_cloudevents_survive_in_both_modes(self) -> None:
        attributes = {"type": "order.placed", "source": "/shop", "subject": "Győr 1", "datacontenttype": "application/json"}
        event = CloudEvent(attributes, {"order": 7})
        for sent in (to_binary_event(event), to_structured_event(event)):
            self.api.publish(self.topic, sent.body, sent.headers)
            [message] = self.api.pull(self.topic)
            received = from_http_event(HTTPMessage(message["attributes"], message["text"].encode()))
            self.assertEqual((received.get_attributes(), received.get_data()), (event.get_attributes(), {"order": 7}))

    def test_a_delayed_task_is_not_pulled(self) -> None:
        delayed = self.api.publish(self.topic, headers={"Danube-Delay-Ms": "3600000"})
        due = self.api.publish(self.topic)
        self.assertEqual([message["id"] for message in self.api.pull(self.topic, max=2)], [due])
        self.assertEqual(self.api.task(delayed, wait_ms=20)["state"], "delayed")

    def test_an_idempotency_key_runs_once_across_partitions(self) -> None:
        self.create_topic("--partitions", "3")
        first, *repeats = [self.api.publish(self.topic, headers={"Idempotency-Key": "order-7"}) for _ in range(6)]
        self.assertEqual([message["id"] for message in self.api.pull(self.topic, max=9)], [first])
        for repeat in repeats:
            self.assertEqual(self.api.task(repeat, wait_ms=60_000)["state"], "duplicate")

    def test_a_schema_tags_the_message(self) -> None:
        file = self.broker.home / "order.json"
        file.write_text('{"type":"object"}')
        self.broker.ctl("schemas", "register", "order", "--schema-type", "json_schema", "--file", str(file))
        self.api.publish(self.topic, b"{}", {"Danube-Schema": "order"})
        self.api.call(f"{self.path}:batch", messages=[{"text": "{}"}], schema="order")
        self.assertEqual([self.api.pull(self.topic)[0]["schema_version"] for _ in range(2)], [1, 1])

    def test_a_batch_reports_each_message(self) -> None:
        messages = [{"text": "a"}, {"text": "b", "attributes": {"x-danube-priority": "?"}}, {"base64": "Yw=="}]
        first, refused, last = self.api.call(f"{self.path}:batch", messages=messages)["results"]
        self.assertEqual((first, last), ({"id": f"{self.topic}@0"}, {"id": f"{self.topic}@1"}))
        self.assertEqual(refused["error"]["kind"], "invalid")

    def test_a_byte_order_mark_before_json_is_ignored(self) -> None:
        ok(self.api.post(f"{self.path}:batch", data='{"messages":[{"text":"é"}]}\r\n'.encode("utf-8-sig")))
        self.assertEqual(self.api.pull(self.topic)[0]["text"], "é")

    def test_wrapped_base64_and_whole_floats_are_accepted(self) -> None:
        self.api.call(f"{self.path}:batch", messages=[{"base64": "YWJj\r\nZA==\n"}])
        [message] = self.api.pull(self.topic, lease_ms=90.5 * 1000)
        self.assertEqual((message["text"], message["lease_ms"]), ("abcd", 90_500))
        settled = self.api.call("/settle", extend=[{"receipt": message["receipt"], "lease_ms": 1e5}])
        self.assertEqual(settled["extended"][0]["lease_ms"], 100_000)

    def test_a_payload_may_have_the_content_type_of_grpc(self) -> None:
        self.api.publish(self.topic, headers={"Content-Type": "application/grpc+proto"})
        self.assertEqual(self.api.pull(self.topic)[0]["attributes"], {"content-type": "application/grpc+proto"})

    def test_a_task_id_needs_its_partition(self) -> None:
        self.create_topic("--partitions", "2")
        self.assert_error(self.api.get(f"/tasks{self.topic}@0"), 404, f"such as `{self.topic}-part-0`")

    def test_a_lease_survives_a_kill(self) -> None:
        self.api.publish(self.topic)
        [message] = self.api.pull(self.topic, lease_ms=600_000)
        self.broker.restart()
        self.assertEqual(self.api.pull(self.topic, wait_ms=0), [])
        self.assertEqual(self.api.call("/settle", ack=[message["receipt"]])["stale"], [])

    def test_a_pattern_pulls_from_nested_topics(self) -> None:
        ids = {self.api.publish(f"{self.topic}/{name}") for name in ("a", "é")}
        self.assertEqual({self.api.pull(f"{self.topic}/*")[0]["id"] for _ in ids}, ids)

    def test_a_task_is_retried_from_its_checkpoint_and_has_a_result(self) -> None:
        task_id = self.api.publish(self.topic)
        waiter = self.enterContext(Api(self.broker))
        waiting = self.enterContext(ThreadPoolExecutor()).submit(waiter.task, task_id, wait_ms=60_000)
        first = self.api.pull(self.topic, backoff_ms=1)[0]["receipt"]
        extension = {"receipt": first, "lease_ms": 90_000}
        nack = {"receipt": first, "error": {"type": "Busy"}}
        settled = self.api.call("/settle", nack=[nack], extend=[{**extension, "checkpoint": "AQ=="}])
        self.assertEqual(settled, {"stale": [], "extended": [extension]})
        [second] = self.api.pull(self.topic)
        self.assertEqual((second["attempt"], second["checkpoint"], second["attributes"]), (2, "AQ==", {}))
        result = {"text": "7", "content_type": "application/json"}
        settled = self.api.call("/settle", ack=[first, {"receipt": second["receipt"], "result": result}])
        self.assertEqual(settled["stale"], [first])
        task = waiting.result()
        self.assertEqual((task["state"], task["result"], task["history"][0]["error"]["type"]), ("done", result, "Busy"))
        found = self.api.call(f"{self.path}:results", offsets=[0, 1])
        self.assertEqual((found["tasks"][0]["result"], found["unknown"]), (result, [1]))
        self.assert_error(self.api.get(f"/tasks{self.topic}@1"), 404, "does not exist")

    def test_a_restart_after_a_stale_result_does_not_change_what_is_recorded(self) -> None:
        self.api.publish(self.topic)
        receipt = self.api.pull(self.topic, backoff_ms=1)[0]["receipt"]
        self.api.call("/settle", nack=[{"receipt": receipt}])
        self.api.pull(self.topic, lease_ms=600_000)
        settled = self.api.call("/settle", ack=[{"receipt": receipt, "result": {"text": "7"}}])
        self.assertEqual(settled["stale"], [receipt])
        self.broker.restart()
        api = self.enterContext(Api(self.broker))
        task_id = api.publish(self.topic)
        api.call("/settle", ack=[api.pull(self.topic)[0]["receipt"]])
        self.assertEqual(len(api.task(task_id)["history"]), 1)

    def test_a_permanent_error_is_not_retried(self) -> None:
        task_id = self.api.publish(self.topic)
        [message] = self.api.pull(self.topic)
        self.api.call("/settle", nack=[{"receipt": message["receipt"], "error": {"message": "no", "permanent": True}}])
        task = self.api.task(task_id, wait_ms=60_000)
        self.assertEqual((task["state"], task["error"]["message"]), ("dead_lettered", "no"))

    def test_park_resume_and_cancel(self) -> None:
        task_id = self.api.publish(self.topic)
        self.api.call("/settle", park=[{"receipt": self.api.pull(self.topic)[0]["receipt"], "reason": "approval"}])
        self.assertEqual(ok(self.api.get("/tasks", params={"topic": self.topic}))["states"], {"parked": 1})
        self.assertEqual(self.api.call(f"{self.path}:resume", task=task_id, answer="eWVz"), {"subscriptions": ["workers"]})
        self.assert_error(self.api.post(f"{self.path}:resume", json={"task": task_id}), 409, "not parked")
        [message] = self.api.pull(self.topic)
        self.assertEqual(message["answer"], "eWVz")
        self.assertEqual(self.api.call(f"{self.path}:cancel", root=task_id), {"interrupted": 1})
        self.assertEqual(self.api.call("/settle", extend=[{"receipt": message["receipt"]}])["stale"], [message["receipt"]])
        self.assertEqual(self.api.task(task_id)["state"], "cancelled")

    def test_a_yes_or_no_question_takes_only_a_boolean(self) -> None:
        task_id = self.api.publish(self.topic)
        question = {"receipt": self.api.pull(self.topic)[0]["receipt"], "reason": "pay?", "yes_or_no": True}
        self.assert_error(self.api.post("/settle", json={"park": [{**question, "default_answer": "bWF5YmU="}]}), 400, "yes-or-no")
        self.api.call("/settle", park=[question])
        self.assertTrue(self.api.task(task_id)["yes_or_no"])
        for answer, why in [({}, "yes-or-no"), ({"answer": "eWVz", "approved": False}, "not both")]:
            self.assert_error(self.api.post(f"{self.path}:resume", json={"task": task_id, **answer}), 400, why)
        self.api.call(f"{self.path}:resume", task=task_id, approved=False)
        [message] = self.api.pull(self.topic)
        self.assertIs(message["approved"], False)
        self.api.call("/settle", ack=[message["receipt"]])
        events = self.api.task(task_id)["events"]
        self.assertEqual([(event["kind"], event["detail"]) for event in events], [("parked", "pay?"), ("answered", "no")])

    def test_a_schedule_fires_until_it_is_removed(self) -> None:
        self.create_topic()
        self.api.call(f"{self.path}:schedule", name="tick", schedule={"every": "1s", "message": "now"})
        self.assertEqual(ok(self.api.get(f"{self.path}:schedules"))["schedules"][0]["name"], "tick")
        self.assertEqual(self.api.pull(self.topic)[0]["text"], "now")
        self.api.call(f"{self.path}:schedule", name="tick")
        self.assertEqual(ok(self.api.get(f"{self.path}:schedules")), {"schedules": []})

    def test_a_pull_whose_caller_has_left_takes_nothing(self) -> None:
        self.create_topic()
        self.api.abandon_pull(self.topic)
        self.api.publish(self.topic)
        self.assertEqual([message["attempt"] for message in self.api.pull(self.topic)], [1])

    def test_bad_input_is_explained_and_creates_nothing(self) -> None:
        for verb, body, text in [
            ("create", "", "at least `{}`"),
            ("pull", "[]", "JSON object"),
            ("pull", '{"subscription":"s","max":1.0,"wait_ms":1.5}', "`1.5`"),
            ("pull", '{"subscription":"s","wait_ms":-1.0}', "`-1.0`"),
            ("pull", "{}", "missing field `subscription`"),
            ("pull", '{"subscription":"s","wait":1}', "unknown field `wait`"),
            ("pull", '{"subscription":"s","max":0}', "`max`"),
            ("pull", '{"subscription":"s","max":1001}', "`max`"),
            ("pull", '{"subscription":"s","wait_ms":60001}', "`wait_ms`"),
            ("pull", '{"subscription":""}', "subscription"),
            ("pull?wait_ms=1", '{"subscription":"s"}', "query"),
            ("batch", '{"messages":[]}', "0 messages"),
            ("batch", '{"messages":[{"text":"a"},{}]}', "messages[1]"),
            ("batch", '{"messages":[{"base64":"?"}]}', "base64"),
            ("resume", '{"task":"/default/other@0"}', "not in topic"),
            ("publish", "x" * (5 << 20), "bytes"),
            ("publish", "x" * (17 << 20), "16 MiB"),
        ]:
            with self.subTest(text):
                self.assert_error(self.api.post(f"{self.path}:{verb}", data=body), 400, text)
        self.assert_error(self.api.post(f"{self.path}:publish", headers={"Danube-Delay": "1"}), 400, "unknown header")
        self.assert_error(self.api.post(f"{self.path}:publish", headers={"Danube-Delay-Ms": "-1"}), 400, "whole number")
        self.assert_error(self.api.post("/settle", json={"ack": ["x"]}), 400, "receipt")
        self.assert_error(self.api.post(self.path), 404, "not a route")
        self.assert_error(self.api.get(f"{self.path}:publish"), 405, "takes POST")
        self.assert_error(self.api.get(f"{self.path}:events", stream=True), 404, self.topic)
