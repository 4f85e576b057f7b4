"""A broker that has missed large catalog changes."""

import json
import unittest

from cluster import BrokerCase, ctl_json

SCHEMAS = 25


class CatalogCatchUp(BrokerCase):
    def test_broker_rejoins_after_large_schemas_and_its_absence_is_logged_once(self):
        leader_id = ctl_json(self.start_cluster(), "cluster", "status")["consensus"]["leader_id"]
        leader, _, away = sorted(self.brokers, key=lambda broker: broker.id != leader_id)
        log = leader.home / "broker.log"
        logged_before = len(log.read_text())
        away.kill()
        for number in range(SCHEMAS):
            schema = self.home / "schema.json"
            schema.write_text(json.dumps({"type": "object", "title": str(number), "description": "x" * 400_000}))
            leader.ctl("schemas", "register", f"large-{number}", "--schema-type", "json_schema", "--file", schema)
        lines = log.read_text()[logged_before:].splitlines()
        self.assertEqual(len([line for line in lines if "failed to replicate" in line and str(away.id) in line]), 1)

        away.start(*away.flags)
        self.wait_until_healthy(away)
        away.ctl("topics", "create", "/default/after")
        self.assertEqual(away.ctl("schemas", "list").count("large-"), SCHEMAS)


if __name__ == "__main__":
    unittest.main()
