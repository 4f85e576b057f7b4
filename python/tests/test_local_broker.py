"""The broker that `danube_tasks.testing` starts."""

import errno
import socket
import tempfile
import unittest
from pathlib import Path
from unittest.mock import patch
from urllib.parse import urlsplit

from danube_tasks import DanubeError, testing
from danube_tasks.testing import LocalBroker, local_broker


class Restart(unittest.IsolatedAsyncioTestCase):
    async def test_a_killed_brokers_ports_stay_reserved_for_its_restart(self):
        async with local_broker() as broker:
            await broker.kill()
            for url in (broker.url, broker.console_url):
                # Without SO_REUSEADDR, a bind is refused for each port that the system would not offer.
                with socket.socket() as other, self.assertRaises(OSError) as raised:
                    other.bind(("127.0.0.1", urlsplit(url).port))
                self.assertEqual(raised.exception.errno, errno.EADDRINUSE)
            await broker.start()


class Deadlines(unittest.IsolatedAsyncioTestCase):
    async def test_a_program_that_hangs_is_killed(self):
        home = Path(self.enterContext(tempfile.TemporaryDirectory()))
        program = home / "hangs"
        program.write_text("#!/bin/sh\nexec sleep 600\n")
        program.chmod(0o755)
        broker = LocalBroker(str(program), home, ())
        with patch.object(testing, "_START_S", 0.01), self.assertRaisesRegex(DanubeError, "has not started within"):
            await broker.start()
        self.assertIsNotNone(broker._process.returncode)
