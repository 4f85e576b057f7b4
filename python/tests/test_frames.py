"""The DATA frames that pass `h2` by."""

import os
import random
import unittest

from danube_tasks._transport.frames import HEADER_LEN, FrameSplitter, data_header, window_update
from danube_tasks._transport.grpc import WINDOW_LEN
from support import Case, soon

ACCEPTED, DECLINED = 1, 3


class Splitting(unittest.TestCase):
    def test_no_byte_is_lost_or_reordered_wherever_reads_end(self) -> None:
        chance = random.Random(1)
        last_data = data_header(ACCEPTED, 2)[:4] + b"\x01" + ACCEPTED.to_bytes(4) + b"ab"
        frames = [window_update(0, 7), last_data]
        frames += [data_header(stream, size) + chance.randbytes(size) for stream in (ACCEPTED, DECLINED) for size in (0, 1, 30)]
        received, taken = bytearray(), []

        def on_data(stream: int, data: bytes) -> bool:
            if stream == ACCEPTED:
                taken.append(data)
                received.extend(data_header(stream, len(data)) + data)
            return stream == ACCEPTED

        for _ in range(500):
            sent = b"".join(chance.choices(frames, k=12))
            received.clear()
            splitter, at = FrameSplitter(on_data, received.extend), 0
            while at < len(sent):
                size = chance.randint(1, chance.choice((HEADER_LEN, 200)))
                splitter.feed(sent[at : at + size])
                at += size
            self.assertEqual(received, sent)
        self.assertEqual({len(data) for data in taken}, {0, 1, 30})


class FlowControl(Case):
    async def test_small_messages_exceed_a_window_in_both_directions(self) -> None:
        payload = os.urandom(15_000)
        await self.broker.ctl("topics", "create", "events", "--intent", "event_stream")
        async with self.client.subscribe("events", "reader", auto_ack=True) as events:
            for _ in range(WINDOW_LEN // len(payload) + 100):
                await self.client.publish("events", payload)
                self.assertEqual((await soon(events.receive())).payload, payload)
