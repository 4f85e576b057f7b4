"""A write buffer that is full, emptied, evicting, sharded or restricted: a restore returns every acknowledged message
or refuses.

Shared storage is a directory, and renaming it is an outage. Acknowledged messages are then only in the buffer.
"""

import json
import pathlib
import subprocess
import tempfile
import unittest

from cluster import wait_until_uploaded
from test_s3 import DANUBE, PATIENCE, TOPIC, Broker, wait
from test_valkey import Server

LINES = [f"line {number}" for number in range(100)]


def url(server, user=""):
    return f"redis://{user}127.0.0.1:{server.port}"


def keys(server, pattern):
    return [line for line in server.ask(f"KEYS {pattern}").decode().split() if line.startswith("danube:")]


def danube(*arguments):
    return subprocess.run([DANUBE, *arguments], capture_output=True, text=True, timeout=PATIENCE)


class WriteBufferFaults(unittest.TestCase):
    def setUp(self):
        self.home = pathlib.Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.shared, self.away = self.home / "shared", self.home / "away"
        self.shared.mkdir()
        self.servers = []
        self.restore_flags = ("--restore-from", f"file://{self.shared}", "--restore-owner", "ended")
        self.broker = Broker(self.home)
        self.addCleanup(self.broker.kill)
        self.broker.ctl("cluster", "storage", "shared-fs", "--root", self.shared)

    def server(self, *flags):
        # A directory each, or a restarted primary would load its replica's snapshot.
        server = Server(pathlib.Path(tempfile.mkdtemp(dir=self.home)), "--repl-diskless-sync-delay", "0", *flags)
        self.addCleanup(server.kill)
        self.servers.append(server)
        return server

    def try_enable(self, *urls, replicas=0):
        endpoints = [word for endpoint in urls for word in ("--endpoints", endpoint)]
        return danube(
            "ctl",
            "--endpoint",
            self.broker.addresses[0],
            "cluster",
            "write-buffer",
            "enable",
            *endpoints,
            "--wait-replicas",
            str(replicas),
            "--wait-timeout-ms",
            "2000",
            "--on-wait-timeout",
            "fail",
        )

    def enable(self, *urls, replicas=0):
        enabled = self.try_enable(*urls, replicas=replicas)
        self.assertEqual(enabled.returncode, 0, enabled.stderr)
        self.broker.ctl("topics", "create", TOPIC, "--intent", "audit_log", "--persistence", "wal_buffered")
        wait("the first write", lambda: any(keys(server, "danube:*:beside") for server in self.servers))

    def replicated_buffer(self):
        primary = self.server()
        replica = self.server("--replicaof", "127.0.0.1", str(primary.port))
        wait("the replica", lambda: b"state=online" in primary.ask("INFO replication"))
        self.enable(url(primary), url(replica), replicas=1)
        return primary, replica

    def buffer_error(self):
        return json.loads(self.broker.ctl("cluster", "write-buffer", "status", "--output", "json"))["why"]

    def publish_to_buffer_only(self):
        self.shared.rename(self.away)
        self.broker.publish(LINES)

    def lose_machine(self):
        self.broker.lose_machine()
        self.away.rename(self.shared)

    def assert_restores(self, acknowledged, *flags):
        self.broker.start(*self.restore_flags, *flags)
        self.assertEqual(self.broker.restored_messages(len(acknowledged)), acknowledged)

    def refused_restore(self):
        anywhere = ("--broker-addr", "127.0.0.1:0", "--http-addr", "127.0.0.1:0")
        return danube("start", "--data-dir", self.home / "data", *anywhere, *self.restore_flags).stderr

    def test_full_buffer_empties_when_storage_returns(self):
        server = self.server("--maxmemory", "4mb")
        self.enable(url(server))
        self.shared.rename(self.away)
        (self.home / "flood").write_text(("x" * 100_000 + "\n") * 60)
        with open(self.home / "flood") as lines:
            command = [DANUBE, "produce", "-s", self.broker.addresses[0], "-t", TOPIC]
            flood = subprocess.Popen(command, stdin=lines, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
        try:
            wait("a full buffer", lambda: "write buffer is full" in (self.buffer_error() or ""))
        finally:
            flood.kill()
            flood.wait()
        self.away.rename(self.shared)
        wait("the buffer to recover", lambda: self.buffer_error() is None)
        self.broker.publish(["after"])
        [stream] = keys(server, "danube:*:*[0-9]")
        wait("an empty stream", lambda: server.ask(f"XLEN {stream}") == b":0\r\n")

    def test_full_server_is_fenced_recovered_and_cleaned(self):
        server = self.server()
        self.enable(url(server))
        self.publish_to_buffer_only()
        self.lose_machine()
        server.ask("CONFIG SET maxmemory 1")
        self.assert_restores(LINES)
        wait("only the fence to remain", lambda: [key.split(":")[-1] for key in keys(server, "danube:*}:1:*")] == ["fence"])

    def test_promoted_replica_is_read_although_the_old_primary_is_back_empty(self):
        primary, replica = self.replicated_buffer()
        self.publish_to_buffer_only()
        self.lose_machine()
        primary.kill()
        replica.ask("REPLICAOF NO ONE")
        primary.start()
        self.assert_restores(LINES)

    def test_replica_of_a_stopped_primary_is_read(self):
        primary, _ = self.replicated_buffer()
        self.publish_to_buffer_only()
        self.lose_machine()
        primary.kill()
        self.assert_restores(LINES)

    def test_lost_data_is_refused_until_the_loss_is_accepted(self):
        server = self.server()
        self.enable(url(server))
        # Until an upload, the topic's creation is only in the buffer too.
        self.broker.publish(["stored"])
        wait_until_uploaded(self.broker)
        self.publish_to_buffer_only()
        self.lose_machine()
        server.ask(f"DEL {keys(server, 'danube:*:1')[0]}")
        self.assertIn("has lost frames", self.refused_restore())
        server.ask("FLUSHALL")
        self.assertRegex(self.refused_restore(), "has lost this log's data.*--restore-buffer none")
        self.assert_restores(["stored"], "--restore-buffer", "none")

    def test_restarted_server_is_refilled_while_storage_is_away(self):
        server = self.server()
        self.enable(url(server))
        self.publish_to_buffer_only()
        server.kill()
        server.start()
        wait("the refill", lambda: keys(server, "danube:*:beside") and self.buffer_error() is None)
        self.broker.publish(["after"])
        self.lose_machine()
        self.assert_restores([*LINES, "after"])

    def test_buffer_is_not_needed_once_its_session_has_ended(self):
        server = self.server()
        self.enable(url(server))
        self.broker.publish(LINES)
        server.kill()
        wait("the end of the session", lambda: any(self.shared.glob("buffer/*-ended")))
        self.broker.lose_machine()
        self.assert_restores(LINES)

    def test_eviction_is_noticed_without_the_config_command_and_at_each_connection(self):
        evicting = self.server("--rename-command", "CONFIG", "", "--maxmemory-policy", "volatile-lru")
        self.assertIn("volatile-lru", self.try_enable(url(evicting)).stderr)
        server = self.server()
        self.enable(url(server))
        server.ask("CONFIG SET maxmemory-policy allkeys-lru")
        server.ask("CLIENT KILL TYPE normal")
        wait("the refusal", lambda: "allkeys-lru" in (self.buffer_error() or ""))

    def test_user_needs_the_documented_commands_and_no_dangerous_one(self):
        server = self.server()
        for denied in ("@scripting", "xadd"):
            server.ask(f"ACL SETUSER ann reset on >secret ~danube:* +@all -{denied}")
            self.assertIn("user needs", self.try_enable(url(server, "ann:secret@")).stderr)
        allowed = "+eval +exists +get +set +del +expire +xadd +xtrim +xrange +xrevrange +wait"
        server.ask(f"ACL SETUSER ann reset on >secret ~danube:* {allowed}")
        self.enable(url(server, "ann:secret@"))
        self.publish_to_buffer_only()
        self.lose_machine()
        self.assert_restores(LINES, "--restore-buffer", url(server, "ann:secret@"))
        self.assertIn("cannot read the write buffer's maxmemory-policy", (self.home / "broker.log").read_text())

    def test_cluster_redirection_is_followed(self):
        owner, other = (self.server("--cluster-enabled", "yes") for _ in range(2))
        owner.ask("CLUSTER ADDSLOTSRANGE 0 16383")
        other.ask(f"CLUSTER MEET 127.0.0.1 {owner.port}")
        wait("the cluster", lambda: all(b"cluster_state:ok" in node.ask("CLUSTER INFO") for node in (owner, other)))
        self.enable(url(other))
        self.publish_to_buffer_only()
        self.lose_machine()
        self.assert_restores(LINES)


if __name__ == "__main__":
    unittest.main()
