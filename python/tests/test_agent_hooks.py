"""The private hooks of Pydantic AI that the adapter overrides."""

import unittest
from unittest import mock

from danube_tasks.pydantic_ai import _PRIVATE_HOOKS, DanubeDurability
from pydantic_ai.durable_exec import BaseDurabilityCapability


class PrivateHooks(unittest.TestCase):
    def test_each_override_is_listed(self):
        private = {name for name in vars(DanubeDurability) if name.startswith("_") and not name.startswith(("__", "_abc"))}
        self.assertEqual({name for name in private if hasattr(BaseDurabilityCapability, name)}, set(_PRIVATE_HOOKS))

    def test_a_version_that_lacks_one_is_refused(self):
        with mock.patch.object(BaseDurabilityCapability, "_model_stream_event_handler"):
            del BaseDurabilityCapability._model_stream_event_handler
            self.assertRaisesRegex(ImportError, "lacks `_model_stream_event_handler`", DanubeDurability)
