"""The Python side of `schemas.test.js`: checks the value that a topic holds, and publishes the same one."""

import io
import json
import math
import os
import sys
import unittest
from datetime import UTC, date, datetime
from decimal import Decimal
from pathlib import Path
from typing import Any

import fastavro
from danube_tasks import SyncClient

COMMON: dict[str, Any] = {
    "order_id": 2**63 - 1,
    "blob": b"\xff\x00",
    "ratio": math.e / 1e9,
    "tags": {"$bytes": "é😀"},
    "note": None,
}
VALUES: dict[str, Any] = {
    "avro": {**COMMON, "at": datetime(2027, 3, 1, 12, tzinfo=UTC), "day": date(2027, 3, 1), "amount": Decimal("12.50")},
    "protobuf": {
        **COMMON,
        "at": "2027-03-01T12:00:00Z",
        "kind": "PLAIN",
        "lines": [{"n": 0}, {"n": 25}],
        "card": "x",
        "cash": None,
    },
    "json_schema": {"order_id": 25, "$bytes": "é😀"},
    "string": "12",
    "bytes": b"12",
}

if __name__ == "__main__":
    with SyncClient(sys.argv[1], token=os.environ.get("DANUBE_TOKEN"), ca=os.environ.get("DANUBE_CA")) as client:
        for topic, value in VALUES.items():
            with client.subscribe(topic, "python", start="earliest") as messages:
                unittest.TestCase().assertEqual(messages.receive().data, value)
            client.submit(topic, value)
        for count in (1, 2):
            container = io.BytesIO()
            fastavro.writer(container, json.loads(Path("avro.schema").read_text()), [VALUES["avro"]] * count, codec="deflate")
            client.submit("avro", container.getvalue())
