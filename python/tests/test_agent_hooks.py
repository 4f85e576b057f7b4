"""The private hooks and the fields of Pydantic AI that the adapter needs."""

import runpy
import unittest
import warnings
from dataclasses import fields, make_dataclass
from unittest import mock

from danube_tasks.pydantic_ai import _PRIVATE_HOOKS, DanubeDurability
from pydantic_ai.durable_exec import BaseDurabilityCapability, DurabilityEngineSpec


def import_adapter():
    """Runs the adapter's module again, without replacing the one that other tests use."""
    with warnings.catch_warnings(action="ignore", category=RuntimeWarning):
        runpy.run_module("danube_tasks.pydantic_ai")


class PrivateHooks(unittest.TestCase):
    def test_each_override_is_listed(self):
        private = {name for name in vars(DanubeDurability) if name.startswith("_") and not name.startswith(("__", "_abc"))}
        self.assertEqual({name for name in private if hasattr(BaseDurabilityCapability, name)}, set(_PRIVATE_HOOKS))

    def test_a_version_that_lacks_one_is_refused(self):
        with mock.patch.object(BaseDurabilityCapability, "_model_stream_event_handler"):
            del BaseDurabilityCapability._model_stream_event_handler
            self.assertRaisesRegex(ImportError, "lacks `_model_stream_event_handler`", import_adapter)


class EngineSpec(unittest.TestCase):
    def test_a_wait_does_not_keep_the_tasks_of_a_run(self):
        self.assertFalse(DanubeDurability.engine_spec.keeps_tasks_across_waits)

    def test_a_version_that_lacks_a_field_is_refused(self):
        names = [field.name for field in fields(DurabilityEngineSpec) if field.name != "keeps_tasks_across_waits"]
        with mock.patch("pydantic_ai.durable_exec.DurabilityEngineSpec", make_dataclass("DurabilityEngineSpec", names)):
            expected = r"does not work with Pydantic AI \d.*'keeps_tasks_across_waits'.*pip install --upgrade"
            self.assertRaisesRegex(ImportError, expected, import_adapter)
