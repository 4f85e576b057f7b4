"""Runs the commands of docs/lakehouse.md, with this run's addresses."""

import os
import re
import sys
from pathlib import Path

from brokers import DANUBE, Process
from harness import LakeCase
from servers import ENVIRONMENT, LAKEHOUSE

PAGE = Path(__file__).resolve().parents[2] / "docs/lakehouse.md"


class Guide(LakeCase):
    def test_the_commands_print_what_the_page_shows(self) -> None:
        addresses = {"6650": self.broker.grpc, "8181": self.warehouse.catalog, "8333": self.warehouse.s3}
        page = re.sub(r"127\.0\.0\.1:(\d+)", lambda default: addresses[default[1]], PAGE.read_text())
        scripts = re.findall(r'```console tested-by="interop/lakehouse/test_guide.py"\n(.*?)```', page, re.DOTALL)
        [shown] = re.findall(r"```text\n(.*?)```", page, re.DOTALL)
        shell = self.enterContext(Process(own_group=True))
        (shell.home / "danube").symlink_to(DANUBE)
        (shell.home / "danube-lakehouse").symlink_to(LAKEHOUSE)
        path = f"{shell.home}:{Path(sys.executable).parent}:{os.environ['PATH']}"
        environment = ENVIRONMENT | self.broker.client_environment() | {"PATH": path, "HOME": str(shell.home)}
        shell.spawn(["sh", "-ec", "".join(scripts)], environment)
        self.assertIn(shown, shell.finish())
