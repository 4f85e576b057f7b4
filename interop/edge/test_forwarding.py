"""What an edge forwards, and how it resumes, one situation at a time."""

import re
import time
import unittest

from brokers import Broker, wait_until
from harness import Device, Edge
from uplink import (
    SMALL_FILES,
    TOPIC,
    UplinkCase,
    copy_directory,
    drain,
    enforce_integers,
    numbered,
    publish,
    wait_for_error,
)


class Forwarding(UplinkCase):
    def test_a_backlog_outlasts_retention_and_a_crash_and_arrives_unchanged(self) -> None:
        self.proxy.cut()
        edge, payloads = self.start_edge(), numbered(0, 300, 10_000)
        edge.ctl("topics", "configure", TOPIC, "--retention-time", "1ms")
        wait_until(lambda: "edge" in edge.ctl("topics", "subscriptions", TOPIC))
        publish(edge, payloads)
        edge.restart()
        wait_until(lambda: edge.status()["last_error"])
        status, local = edge.status(), edge.messages(TOPIC)
        self.assertEqual((status["connected"], status["backlog"]), (False, 300))
        self.assertAlmostEqual(status["backlog_bytes"], 3_000_000, delta=100_000)
        self.assertGreater(status["oldest_ms"], 0)
        self.assertEqual(edge.metric("danube_edge_backlog_messages"), 300)
        self.proxy.heal()
        self.assert_forwarded(edge, payloads)
        for sent, arrived in zip(local, self.cluster.messages(TOPIC), strict=True):
            self.assertRegex(arrived.fields["producer_name"], "^edge-plant-[0-9a-f]{16}$")
            for field in ("routing_key", "attributes", "publish_time"):
                self.assertEqual(arrived.fields[field], sent.fields[field])
        healthy = {"connected": True, "backlog_bytes": 0, "oldest_ms": 0, "last_error": None}
        self.assertLessEqual(healthy.items(), edge.status().items())
        # Short retention gets the messages only once the cluster has had time to replicate them.
        self.proxy.cut()
        self.assertTrue(edge.ctl_json("topics", "peek", TOPIC, "--subscription", "edge"))
        edge.ctl("topics", "configure", TOPIC, "--unset", "retention_time_ms")
        wait_until(lambda: not edge.ctl_json("topics", "peek", TOPIC, "--subscription", "edge"))

    def test_a_clone_of_the_data_directory_repeats_and_loses_nothing(self) -> None:
        self.proxy.cut()
        edge, clone = self.start_edge(), Edge(self.proxy.url, config=SMALL_FILES)
        publish(edge, numbered(0, 10))
        wait_until(lambda: "edge" in edge.ctl("topics", "subscriptions", TOPIC))
        copy_directory(edge.data, clone.data)
        self.proxy.heal()
        publish(edge, numbered(10, 30))
        drain(edge)
        self.proxy.cut()
        publish(self.enterContext(clone), numbered(30, 40))
        self.proxy.heal()
        drain(clone)
        publish(edge, numbered(40, 50))
        self.assert_forwarded(edge, numbered(0, 50))

    def test_an_idle_edge_sends_a_lost_tail_of_several_runs_again(self) -> None:
        enforce_integers(self.cluster)
        edge = self.start_edge()
        publish(edge, numbered(0, 10))
        drain(edge)
        copy_directory(self.cluster.data, self.cluster.home / "snapshot")
        for first in (10, 20):
            publish(edge, [b"word", *numbered(first, first + 10)])
            drain(edge)
            edge.restart()
        self.cluster.kill()
        copy_directory(self.cluster.home / "snapshot", self.cluster.data)
        self.cluster.start()
        wait_until(lambda: len(self.cluster.payloads(TOPIC)) >= 30)
        self.assert_forwarded(edge, numbered(0, 30))
        # Both were refused again by a process that did not know of their dead letters.
        self.assertEqual(edge.payloads(f"{TOPIC}-dlq"), [b"word"] * 2)

    def test_a_topic_may_be_unloaded_or_made_anew_on_either_side(self) -> None:
        edge = self.start_edge()
        for first, broker in ((0, self.cluster), (10, edge), (20, edge)):
            publish(edge, numbered(first, first + 10))
            self.assert_forwarded(edge, numbered(0, first + 10))
            broker.ctl("topics", "unload", TOPIC)
        self.cluster.ctl("topics", "delete", TOPIC, "--yes")
        self.cluster.ctl("topics", "create", TOPIC, "--intent", "event_stream", "--partitions", "3")
        publish(edge, numbered(30, 40))
        drain(edge)
        edge.ctl("topics", "delete", TOPIC, "--yes")
        edge.ctl("topics", "create", TOPIC, "--intent", "event_stream", "--if-not-exists")
        publish(edge, numbered(40, 50))
        self.assert_forwarded(edge, numbered(30, 50), f"{TOPIC}-part-0")

    def test_every_reliable_topic_of_the_namespace_goes_although_one_is_refused(self) -> None:
        self.cluster.ctl("topics", "create", "/plant/blocked", "--intent", "realtime")
        edge = self.start_edge()
        edge.ctl("topics", "create", "/plant/live", "--intent", "realtime")
        edge.ctl("topics", "create", "/plant/jobs", "--intent", "task_queue", "--partitions", "2")
        for topic in ("/plant/blocked", "/plant/fast", "/default/own"):
            edge.ctl("topics", "create", topic, "--dispatch-strategy", "reliable")
        edge.ctl("topics", "configure", "/plant/fast", "--wal-sync-mode", "async")
        for topic in ("/plant/blocked", "/plant/fast", "/default/own", "/plant/jobs-part-1", "/plant/jobs-dlq"):
            edge.ctl("topics", "publish", topic, "--message", "1")
        wait_for_error(edge, "`/plant/blocked`: the cluster's topic is NonReliable")
        wait_until(lambda: edge.status()["backlog"] == 1)
        self.cluster.ctl("topics", "delete", "/plant/blocked", "--yes")
        for topic in ("/plant/blocked", "/plant/fast", "/plant/jobs-part-1"):
            self.assert_forwarded(edge, [b"1"], topic)
        self.assertNotRegex(self.cluster.ctl("topics", "list"), "/live|/own")
        self.assertEqual(edge.metric("danube_edge_forwarded_total"), 3)
        self.assertIn("event_stream", self.cluster.ctl("topics", "describe", "/plant/fast"))
        self.cluster.ctl("topics", "create", "/plant/plain", "--intent", "event_stream")
        edge.ctl("topics", "create", "/plant/plain", "--intent", "event_stream", "--partitions", "2")
        wait_for_error(edge, "needs every partition")

    def test_invalid_messages_are_dead_lettered_once_even_if_the_refusal_is_lost(self) -> None:
        edge = self.start_edge()
        publish(edge, [b"0"])
        drain(edge)
        enforce_integers(self.cluster)
        publish(edge, [b"1"])
        drain(edge)
        sent = edge.metric("danube_edge_sent_bytes_total")
        self.proxy.swallow("down")
        publish(edge, [b"first", b"2", b"second", b"3", b"last"])
        wait_until(lambda: edge.metric("danube_edge_sent_bytes_total") > sent)
        edge.kill()
        self.proxy.heal()
        self.assert_forwarded(edge.start(), numbered(0, 4))
        edge.restart()
        many = [b"%d" % number if number % 2 else b"x%d" % number for number in range(600)] + [b"y"] * 600
        publish(edge, [*many, b"4"])
        self.assert_forwarded(edge, [*numbered(0, 4), *filter(bytes.isdigit, many), b"4"])
        letters = edge.messages(f"{TOPIC}-dlq")
        invalid = [b"first", b"second", b"last", *(each for each in many if not each.isdigit())]
        self.assertEqual([letter.payload for letter in letters], invalid)
        self.assertIn("does not match", letters[0].attributes["x-failure-reason"])
        self.cluster.ctl("topics", "configure-schema", TOPIC, "--subject", "plant/readings")
        edge.ctl("topics", "replay-dlq", TOPIC, "--limit", "1", "--yes")
        drain(edge)
        self.assertEqual(self.cluster.payloads(TOPIC)[-2:], [b"4", b"first"])

    def test_the_cluster_judges_until_the_schema_is_cached(self) -> None:
        enforce_integers(self.cluster)
        self.proxy.cut()
        schema = {"schema_subject": "plant/readings", "validation_policy": "enforce"}
        edge = self.start_edge({"mqtt_pattern": "#", "danube_topic": TOPIC, **schema})
        publish(edge, [b"1", b"early"])
        self.proxy.heal()
        self.assert_forwarded(edge, [b"1"])
        self.assertEqual(edge.payloads(f"{TOPIC}-dlq"), [b"early"])
        wait_until((edge.data / "edge/schemas").exists)
        self.proxy.cut()
        edge.restart()
        with Device(edge) as device:
            self.assertEqual([device.publish("t", each) for each in (b"late", b"2")], [("ack", 0x99), ("ack", 0)])

    def test_a_backlog_waits_for_its_subject_and_keeps_its_version_when_a_fetch_fails(self) -> None:
        edge = self.start_edge({"mqtt_pattern": "#", "danube_topic": TOPIC, "schema_subject": "plant/readings"})
        publish(edge, [b"1"])
        wait_for_error(edge, "`plant/readings` not found")
        enforce_integers(self.cluster)
        drain(edge)
        self.proxy.cut()
        publish(edge, [b"2"])
        self.cluster.ctl("schemas", "set-compatibility", "plant/readings", "--mode", "none")
        self.cluster.register_schema("plant/readings", {"type": "array"})
        # Only a GetSchema request is a gRPC message of just the subject. Invalid UTF-8 makes it fail.
        self.proxy.rewrite = lambda data: re.sub(rb"(?s)(?<=\0\0\0\x10.\x0e)plant", b"\xff" * 5, data)
        self.proxy.heal()
        wait_until(lambda: re.match("cannot forward.*UTF-8", edge.status()["last_error"] or ""))
        self.assertEqual(edge.status()["backlog"], 1)
        self.proxy.rewrite = bytes
        self.assert_forwarded(edge, [b"1", b"2"])

    def test_the_cluster_cannot_enforce_a_missing_subject_on_a_backlog(self) -> None:
        self.proxy.cut()
        edge = self.start_edge()
        publish(edge, [b"1", b"word", b"2"])
        for command in (("configure-schema", TOPIC, "--subject"), ("create", "/plant/new", "--schema-subject")):
            with self.assertRaisesRegex(AssertionError, "register a version of it first"):
                self.cluster.ctl("topics", *command, "plant/readings")
        enforce_integers(self.cluster)
        with self.assertRaisesRegex(AssertionError, "must keep at least one version"):
            self.cluster.ctl("schemas", "delete", "plant/readings", "--all", "--yes")
        self.proxy.heal()
        self.assert_forwarded(edge, [b"1", b"2"])
        self.assertEqual(edge.payloads(f"{TOPIC}-dlq"), [b"word"])

    def test_a_full_backlog_refuses_until_it_drains(self) -> None:
        self.proxy.cut()
        edge, payloads = self.start_edge(max_bytes=100_000), numbered(0, 10, 10_000)
        publish(edge, payloads)
        edge.restart()
        with Device(edge) as device:
            self.assertEqual(device.publish("t", b"refused")[0], "closed")
        self.proxy.heal()
        wait_until(lambda: edge.metric("danube_edge_backlog_bytes") == 0)
        publish(edge, [b"next"])
        self.assert_forwarded(edge, [*payloads, b"next"])

    def test_dropped_and_purged_messages_are_counted_and_the_rest_arrives(self) -> None:
        edge, payloads = self.start_edge(max_bytes=100_000, when_full="drop_oldest"), numbered(0, 300, 1_000)
        publish(edge, payloads[:5])
        drain(edge)
        self.proxy.cut()
        publish(edge, payloads[5:20])
        edge.ctl("topics", "purge", TOPIC, "--yes")
        wait_until(lambda: edge.metric("danube_edge_dropped_total") == 15)
        publish(edge, payloads[20:])
        wait_until(lambda: edge.status()["backlog_bytes"] <= 100_000)
        dropped = int(edge.metric("danube_edge_dropped_total"))
        self.assertIn(295 - dropped, range(70, 100))
        self.proxy.heal()
        self.assert_forwarded(edge, payloads[:5] + payloads[5 + dropped :])

    def test_topics_share_the_rate_limit_and_take_turns(self) -> None:
        began = time.monotonic()
        mappings = [{"mqtt_pattern": name, "danube_topic": f"/plant/{name}"} for name in ("bulk", "ingest")]
        edge = self.start_edge(*mappings, max_bytes_per_second=5_000)
        publish(edge, numbered(0, 1_000, 1_000), "bulk")
        publish(edge, [b"urgent"], "ingest")
        wait_until(lambda: self.cluster.payloads(TOPIC))
        arrived = sum(map(len, self.cluster.payloads("/plant/bulk")))
        self.assertLess(arrived, 5_000 * (time.monotonic() - began + 2))


class Rights(unittest.TestCase):
    def test_replicate_or_produce_is_enough_and_the_token_file_is_read_again(self) -> None:
        cluster = self.enterContext(Broker(secured=True))
        cluster.ctl("namespaces", "create", "plant")
        cluster.register_schema("plant/readings", {"type": "integer"})
        token = cluster.home / "edge.token"
        token.write_text(cluster.grant("other", "Replicate", "namespace", "default"))
        config = {
            "edge": {"token_file": str(token), "ca_file": str(cluster.ca)},
            "mqtt": {"topic_mappings": [{"mqtt_pattern": "#", "danube_topic": TOPIC, "schema_subject": "plant/readings"}]},
        }
        edge = self.enterContext(Edge(cluster.url, config=config))
        wait_for_error(edge, "lacks Replicate")
        self.assertFalse((edge.data / "edge/schemas").exists())
        for count, right in enumerate(("Replicate", "Produce"), 1):
            token.write_text(cluster.grant(right.lower(), right, "namespace", "plant") + "\r\n")
            publish(edge, [b"1"])
            wait_until(lambda count=count: self.connections(edge) > count)
            drain(edge)
            wait_until(lambda: not edge.status()["last_error"])
            self.assertEqual(len(cluster.payloads(TOPIC)), count)
        wait_until((edge.data / "edge/schemas").exists)

    def connections(self, edge: Edge) -> int:
        return edge.log.read_text().count("connected to the cluster")
