"""The code paths that macOS takes, run on any system."""

import os
import runpy
import struct
import subprocess
import sys
import tempfile
import unittest
from pathlib import Path
from types import SimpleNamespace
from unittest import mock

from danube_tasks._processes import memory
from support import HOME

# Runs at the start of each Python process. It hides `/proc` and Linux's constants, and makes `killpg` fail as for zombies.
LIKE_MACOS = """
import os, signal, socket, sys

def hide_proc(event, arguments):
    if event == "open" and str(arguments[0]).startswith("/proc/"):
        raise FileNotFoundError(arguments[0])

def killpg(group, number, real=os.killpg):
    try:
        real(group, number)
    except ProcessLookupError:
        raise PermissionError from None

sys.addaudithook(hide_proc)
os.killpg = killpg
for module, name in [(socket, "SO_PASSCRED"), (signal, "SIGRTMIN"), (os, "pidfd_open"), (os, "waitid")]:
    vars(module).pop(name, None)
"""


class Platforms(unittest.TestCase):
    def setUp(self) -> None:
        self.home = Path(self.enterContext(tempfile.TemporaryDirectory()))

    def test_the_smoke_test_passes_without_the_features_of_linux(self) -> None:
        (self.home / "sitecustomize.py").write_text(LIKE_MACOS)
        path = os.pathsep.join(filter(None, [str(self.home), os.environ.get("PYTHONPATH")]))
        command = [sys.executable, HOME / "tools/smoke.py"]
        ran = subprocess.run(command, env={**os.environ, "PYTHONPATH": path}, capture_output=True, text=True, timeout=600)
        self.assertEqual(ran.returncode, 0, ran.stdout + ran.stderr)
        self.assertIn("ended with exit code 1", ran.stderr)

    def test_macos_reports_peak_memory_in_bytes(self) -> None:
        with (
            mock.patch.object(memory, "resident_of", return_value=None),
            mock.patch.object(memory, "sys", SimpleNamespace(platform="darwin")),
            mock.patch("resource.getrusage", return_value=SimpleNamespace(ru_maxrss=4_096)),
        ):
            self.assertEqual(memory.own_resident(), 4_096)

    def test_the_tag_of_a_wheel_names_the_oldest_macos(self) -> None:
        platform_tag = runpy.run_path(str(HOME / "tools/wheels.py"))["platform_tag"]
        header = struct.pack("<8I", 0xFEEDFACF, 0x0100000C, 0, 2, 2, 48, 0, 0)
        uuid_command = struct.pack("<II16x", 0x1B, 24)
        for version, tag in [(0x0B0000, "macosx_11_0_arm64"), (0x0D0300, "macosx_14_0_arm64")]:
            (self.home / "danube").write_bytes(header + uuid_command + struct.pack("<6I", 0x32, 24, 1, version, 0x0F0000, 0))
            self.assertEqual(platform_tag(self.home / "danube"), tag)
