"""Topics and messages that exist only in the write buffer, after the loss of a cluster, a broker or a disk.

Shared storage is a directory, and renaming it is an outage.
"""

import pathlib
import tempfile
import unittest

from cluster import ANY_PORTS, BrokerCase, ctl_json, danube, put_snapshot_back, storage_status, take_snapshot, wait_until_uploaded
from test_s3 import TOPIC, free_ports, wait
from test_valkey import Server
from test_valkey_faults import LINES, keys, url

CREATE = ("topics", "create", TOPIC, "--intent", "audit_log", "--persistence")


def wait_for_comparison(broker):
    wait("the comparison of the disk with remote storage", lambda: storage_status(broker)["state"] in ("ended", "shipping"))


def hash_tag(location):
    """Returns the part that the buffer's keys of one log have in common."""
    fnv = 0xCBF29CE484222325
    for byte in location.encode():
        fnv = (fnv ^ byte) * 0x100000001B3 % 2**64
    return f"{{{fnv:016x}}}"


class BufferCase(BrokerCase):
    def setUp(self):
        super().setUp()
        self.shared, self.away = self.home / "shared", self.home / "away"
        self.shared.mkdir()

    def server(self, *flags):
        server = Server(pathlib.Path(tempfile.mkdtemp(dir=self.home)), "--repl-diskless-sync-delay", "0", *flags)
        self.addCleanup(server.kill)
        return server

    def enable(self, brokers, *servers):
        """Configures shared storage and the write buffer, and waits until every broker writes to both."""
        brokers[0].ctl("cluster", "storage", "shared-fs", "--root", self.shared)
        endpoints = [word for server in servers for word in ("--endpoints", url(server))]
        brokers[0].ctl(
            "cluster",
            "write-buffer",
            "enable",
            *endpoints,
            "--wait-replicas",
            str(len(servers) - 1),
            "--wait-timeout-ms",
            "2000",
            "--on-wait-timeout",
            "fail",
        )
        wait("each broker's first write", lambda: len(keys(servers[0], "danube:*:beside")) == len(brokers))
        for broker in brokers:
            wait_until_uploaded(broker)


class LostCluster(BufferCase):
    def setUp(self):
        super().setUp()
        self.broker, self.buffer = self.start_cluster(), self.server()
        self.enable(self.brokers, self.buffer)
        self.restore_flags = (
            "--restore-from",
            f"file://{self.shared}",
            "--restore-owner",
            "ended",
            "--raft-addr",
            f"127.0.0.1:{free_ports(1)[0]}",
        )

    def lose_cluster(self):
        for broker in self.brokers:
            broker.lose_machine()
        self.away.rename(self.shared)

    def test_topic_that_was_created_during_a_storage_outage_is_restored(self):
        self.shared.rename(self.away)
        self.broker.ctl(*CREATE, "wal_buffered")
        self.broker.publish(LINES)
        self.lose_cluster()
        restored = self.start_broker(*self.restore_flags)
        self.assert_has(restored, LINES)

    def test_large_catalog_is_restored_from_deltas_that_were_buffered_with_and_without_append(self):
        for number in range(20):
            self.broker.ctl("topics", "create", f"/default/wide{number}", "--intent", "realtime", "--partitions", "50")
        for broker in self.brokers:
            wait_until_uploaded(broker)
        self.shared.rename(self.away)
        self.broker.ctl(*CREATE, "wal_buffered")
        self.broker.publish(["first"])
        self.buffer.ask("ACL SETUSER default -append")
        self.broker.ctl("topics", "create-subscription", TOPIC, "--subscription", "late")
        self.broker.publish(LINES)
        self.lose_cluster()
        restored = self.start_broker(*self.restore_flags)
        self.assert_has(restored, ["first", *LINES])
        self.assertIn("late", str(ctl_json(restored, "topics", "subscriptions", TOPIC)))

    def test_topic_that_became_buffered_during_a_storage_outage_is_restored(self):
        self.broker.ctl(*CREATE, "tier")
        self.broker.publish(["stored"])
        self.shared.rename(self.away)
        self.broker.ctl("topics", "configure", TOPIC, "--persistence", "wal_buffered")
        self.broker.publish(LINES)
        self.lose_cluster()
        self.assert_has(self.start_broker(*self.restore_flags), ["stored", *LINES])

    def test_forced_recovery_stops_if_only_the_buffer_knows_a_topic(self):
        survivor, *lost = self.brokers
        survivor.kill()
        self.wait_for_status(lost[0], "has been unreachable")
        self.shared.rename(self.away)
        lost[0].ctl(*CREATE, "wal_buffered")
        lost[0].publish(LINES)
        for broker in lost:
            broker.lose_machine()
        self.away.rename(self.shared)
        recovery = self.home / "recovery.yml"
        recovery.write_text(f"seed_nodes: ['{survivor.flags[survivor.flags.index('--raft-addr') + 1]}']")
        survivor.start(*survivor.flags, "--recovery-config", recovery)
        self.wait_for_status(survivor, "Restore the cluster from it")
        survivor.kill()
        self.assert_has(self.start_broker(*self.restore_flags), LINES)

    def test_forced_recovery_does_not_need_the_expired_keys_of_a_removed_broker(self):
        self.broker.ctl(*CREATE, "wal_buffered")
        removed, survivor = self.owner_and_other()
        removed.publish(LINES)
        log = self.shared / f"broker-{removed.id}"
        wait("the record that the buffer is in use", lambda: any(log.glob("buffer/*-begun")))
        removed.lose_machine()
        self.assert_has(survivor, LINES)
        survivor.ctl("cluster", "remove-node", "--node-id", str(removed.id), "--yes")
        expired = keys(self.buffer, f"danube:{hash_tag(f'file://{log}')}:*")
        self.assertTrue(expired)
        self.buffer.ask(f"DEL {' '.join(expired)}")
        # The recovery reads the catalog in the third broker's log, which a restart uploads at once.
        [third] = (broker for broker in self.brokers if broker not in (removed, survivor))
        third.kill()
        third.start(*third.flags)
        self.wait_until_healthy(survivor)
        wait_until_uploaded(third)
        for broker in self.brokers:
            broker.kill()
        recovery = self.home / "recovery.yml"
        recovery.write_text(f"seed_nodes: ['{survivor.flags[survivor.flags.index('--raft-addr') + 1]}']")
        survivor.start(*survivor.flags, "--recovery-config", recovery)
        wait_until_uploaded(survivor)
        self.assert_has(survivor, LINES)

    def test_lost_buffer_is_refused_until_the_loss_is_accepted(self):
        self.broker.ctl(*CREATE, "wal_buffered")
        self.broker.publish(["stored"])
        wait_until_uploaded(self.owner_and_other()[0])
        self.shared.rename(self.away)
        self.broker.publish(LINES)
        self.lose_cluster()

        def refusal():
            return danube("start", "--data-dir", self.home / "refused", *ANY_PORTS, *self.restore_flags).stderr

        self.buffer.ask(f"DEL {' '.join(keys(self.buffer, 'danube:*:beside'))}")
        self.assertRegex(refusal(), "has lost the catalog snapshot.*--restore-buffer none")
        self.buffer.kill()
        self.assertRegex(refusal(), "write buffer is unreachable.*--restore-buffer none")
        self.buffer.start()
        self.assertRegex(refusal(), "has lost this log's data.*--restore-buffer none")
        self.assert_has(self.start_broker(*self.restore_flags, "--restore-buffer", "none"), ["stored"])


class LostOwner(BufferCase):
    def lose_owner_of_buffered_messages(self, *servers):
        """Returns a surviving broker. Shared storage is still away."""
        broker = self.start_cluster()
        self.enable(self.brokers, *servers)
        broker.ctl(*CREATE, "wal_buffered")
        owner, other = self.owner_and_other()
        self.shared.rename(self.away)
        other.publish(LINES)
        owner.lose_machine()
        return other

    def test_failover_reads_the_promoted_replica_although_the_old_primary_is_back_empty(self):
        primary = self.server()
        replica = self.server("--replicaof", "127.0.0.1", str(primary.port))
        wait("the replica", lambda: b"state=online" in primary.ask("INFO replication"))
        survivor = self.lose_owner_of_buffered_messages(primary, replica)
        primary.kill()
        replica.ask("REPLICAOF NO ONE")
        primary.start()
        self.away.rename(self.shared)
        self.assert_has(survivor, LINES)

    def test_failover_waits_and_says_why_when_the_stream_was_evicted(self):
        server = self.server()
        survivor = self.lose_owner_of_buffered_messages(server)
        server.ask("CONFIG SET maxmemory-policy volatile-lru maxmemory 1")
        wait("the eviction", lambda: not keys(server, "danube:*:1"))
        server.ask("CONFIG SET maxmemory-policy noeviction maxmemory 0")
        self.away.rename(self.shared)
        self.wait_for_status(survivor, "the write buffer has lost")
        self.assertEqual(ctl_json(survivor, "brokers", "moves")["total"], 1)


class OldDisk(BufferCase):
    def go_back_in_time(self, owner):
        """Puts back a snapshot that lacks messages of the write buffer. Shared storage is still away."""
        owner.publish(["stored"])
        wait_until_uploaded(owner)
        take_snapshot(owner)
        self.shared.rename(self.away)
        owner.publish(LINES)
        owner.kill()
        put_snapshot_back(owner)

    def standalone(self):
        broker, self.buffer = self.start_broker(), self.server()
        self.enable([broker], self.buffer)
        broker.ctl(*CREATE, "wal_buffered")
        return broker

    def test_standalone_broker_catches_up_from_the_buffer(self):
        broker = self.standalone()
        self.go_back_in_time(broker)
        self.away.rename(self.shared)
        broker.start(*broker.flags)
        broker.publish(["after"])
        self.assert_has(broker, ["stored", *LINES, "after"])

    def test_standalone_broker_that_starts_during_the_outage_keeps_the_buffer_for_its_next_start(self):
        broker = self.standalone()
        self.go_back_in_time(broker)
        broker.start(*broker.flags)
        self.away.rename(self.shared)
        wait_for_comparison(broker)
        broker.kill()
        broker.start(*broker.flags)
        self.assert_has(broker, ["stored", *LINES])

    def test_cluster_broker_that_starts_during_the_outage_loses_nothing(self):
        broker = self.start_cluster()
        self.enable(self.brokers, self.server())
        broker.ctl(*CREATE, "wal_buffered")
        owner, other = self.owner_and_other()
        self.go_back_in_time(owner)
        try:
            owner.start(*owner.flags)
        except AssertionError as refusal:
            # The catalog records the log's end every two seconds, so it may know that the disk is old.
            self.assertIn("is older than the one that this broker last wrote", str(refusal))
            owner.kill()
        self.away.rename(self.shared)
        if owner.process.poll() is not None:
            owner.start(*owner.flags)
        wait_for_comparison(owner)
        wait(
            "every message",
            lambda: (
                "line 99"
                in danube("ctl", "--endpoint", other.addresses[0], "topics", "peek", TOPIC, "--from", "offset:100").stdout
            ),
        )
        self.assert_has(other, ["stored", *LINES])


if __name__ == "__main__":
    unittest.main()
