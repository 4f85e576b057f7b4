"""When a worker renews a lease, on a fake clock."""

import unittest
from unittest import mock

from danube_tasks._lease import Lease, Leases

LEASE_MS = 3_000


class Renewals(unittest.TestCase):
    def setUp(self) -> None:
        self.loop = mock.Mock()
        self.enterContext(mock.patch("danube_tasks._lease.asyncio", get_running_loop=lambda: self.loop))
        self.settle, self.answer = mock.Mock(), mock.Mock()
        queue = mock.Mock(settle=lambda: (self.settle, self.answer))
        queue.session.error = None
        leases = Leases(start=mock.Mock())
        leases.joined(queue)
        self.lease = Lease(leases, queue, mock.Mock(lease_ms=LEASE_MS), mock.Mock(offset=7))

    def fire_timer(self) -> float:
        """Runs the latest timer, asserts that it asks for a full lease, and returns its delay in seconds."""
        delay_s, callback = self.loop.call_later.call_args.args
        self.loop.reset_mock()
        self.settle.reset_mock()
        callback()
        self.settle.extensions.add.assert_called_once_with(range=self.lease.range, by_ms=LEASE_MS)
        return delay_s

    def grant(self, by_ms: int) -> None:
        """Answers the latest renewal."""
        self.answer.result.return_value.extended = [mock.Mock(by_ms=by_ms, range=mock.Mock(first=7))]
        self.answer.add_done_callback.call_args.args[0](self.answer)

    def test_a_lease_is_renewed_after_each_third_of_its_length_even_without_an_answer(self) -> None:
        self.assertEqual([self.fire_timer() for _ in range(3)], [1, 1, 1])

    def test_a_shorter_grant_is_renewed_after_a_third_of_it(self) -> None:
        self.fire_timer()
        for granted_ms, delay_s in ((LEASE_MS, 1), (600, 0.2)):
            self.grant(granted_ms)
            self.assertEqual(self.fire_timer(), delay_s)
