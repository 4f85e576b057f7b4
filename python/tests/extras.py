"""Installs the wheel with each optional extra alone, in the newest versions that it allows, and runs the extra's first example.

The result depends on the day's releases, so this is the step `extras` of `cargo xtask soak`, and test discovery leaves it out.
It needs `interop/common` on the PYTHONPATH, DANUBE_BIN and POSTGRES_BIN. EXTRAS_PYTHON may name another interpreter.
"""

import os
import re
import subprocess
import sys
import tempfile
import tomllib
import unittest
from contextlib import ExitStack
from pathlib import Path
from typing import NamedTuple

from brokers import DANUBE, Broker, Process
from postgres import Postgres

HOME = Path(__file__).resolve().parents[1]
PAGES = HOME.parent / "docs/clients"
# The time limit of a build or an installation.
INSTALL_S = 900

# The page's agent names a hosted model, and the page starts no worker.
RUN_THE_AGENT = """
import asyncio
from danube_tasks import Client
from pydantic_ai.models.test import TestModel

async def main():
    durability.register_model("scripted", TestModel())
    with agent.override(model="scripted"):
        async with Client() as client, client.working(answer):
            task = await client.submit(answer, "Please refund my order.")
            while not (info := await client.get(task)).questions:
                assert info.state in ("waiting", "running", "parked"), info
                await asyncio.sleep(0.1)
            await client.signal(task, info.questions[0].signal, True)
            result = await client.result(task)
            assert "refunded order" in result, result

asyncio.run(main())
"""


class Example(NamedTuple):
    page: str
    start: str
    """The heading at which the example begins."""
    end: str = ""
    """The heading before which it ends, unless it ends with the page."""
    addition: str = ""
    """Code to append to its Python programs."""


EXAMPLES = {
    "django": Example("python-web.md", "## Django"),
    "postgres": Example("outbox.md", "## Set up", "### Python"),
    "protobuf": Example("values.md", "### Protobuf in Python", "### Avro and Protobuf in TypeScript"),
    "pydantic-ai": Example("pydantic-ai.md", "## Pydantic AI", "### Deploys", RUN_THE_AGENT),
}


class Block(NamedTuple):
    """A code block of the manual. `xtask/src/tour.rs` describes the attributes."""

    language: str
    attributes: str
    text: str


def blocks_of(example: Example) -> list[Block]:
    page = (PAGES / example.page).read_text()
    start = page.index(f"\n{example.start}\n")
    end = page.index(f"\n{example.end}\n", start) if example.end else len(page)
    found = re.findall(r"^```(\w*) ?([^\n]*)\n(.*?)^```$", page[start:end], re.DOTALL | re.MULTILINE)
    return [Block(*parts) for parts in found]


def run(*command: object) -> str:
    arguments = [str(word) for word in command]
    # The package must come from the wheel, and nothing else from this checkout.
    environment = {name: value for name, value in os.environ.items() if name != "PYTHONPATH"}
    ran = subprocess.run(arguments, env=environment, capture_output=True, text=True, timeout=INSTALL_S)
    assert ran.returncode == 0, f"{' '.join(arguments)} has failed:\n{ran.stdout}{ran.stderr}"
    return ran.stdout


class Project:
    """A user's directory, with a virtual environment and a broker of its own."""

    def __init__(self, stack: ExitStack, requirement: str) -> None:
        self._stack = stack
        self._directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="danube-extra-")))
        self._output = ""
        programs = self._directory / ".venv/bin"
        run(os.environ.get("EXTRAS_PYTHON", sys.executable), "-m", "venv", "--without-pip", programs.parent)
        pip = [sys.executable, "-m", "pip", "--python", programs / "python", "--disable-pip-version-check"]
        run(*pip, "install", "--no-compile", requirement)
        self.installed = run(*pip, "list", "--format", "freeze").split()
        (programs / "danube").symlink_to(DANUBE)
        broker = stack.enter_context(Broker())
        self._environment = {
            "PATH": os.pathsep.join([str(programs), os.environ["POSTGRES_BIN"], os.defpath]),
            "HOME": str(self._directory),
            "DANUBE_SERVICE_ADDR": broker.url,
            "DANUBE_ADMIN_ENDPOINT": broker.url,
        }

    def follow(self, example: Example) -> None:
        blocks = blocks_of(example)
        assert any(block.language == "python" for block in blocks), f"{example.page} has no Python under {example.start}"
        if any("DATABASE_URL" in block.text for block in blocks):
            server = self._stack.enter_context(Postgres())
            self._environment["DATABASE_URL"] = server.url(server.create_database())
        for block in blocks:
            if block.attributes.startswith("file="):
                self._save(block.attributes.removeprefix("file="), block.text)
            elif block.language == "python":
                self._save("example.py", block.text + example.addition)
                self._run_script("python example.py", block.attributes)
            elif block.language == "sh":
                self._run_script(block.text, block.attributes)
            elif block.attributes == "shows":
                assert block.text in self._output, f"the output lacks {block.text!r}:\n{self._output}"

    def _save(self, file: str, text: str) -> None:
        if any(re.match(r"django==(?!5\.)", package.lower()) for package in self.installed):
            # The manual says so for Django 6.
            text = text.replace("from django_tasks import", "from django.tasks import")
        (self._directory / file).write_text(text)

    def _run_script(self, script: str, attributes: str) -> None:
        """Runs a script to its end. One with the attribute `until` keeps running once it has printed that text."""
        process = self._stack.enter_context(Process(own_group=True))
        command = ["bash", "-e", "-o", "pipefail", "-c", f'cd "$HOME"\n{script}']
        process.spawn(command, self._environment)
        if until := re.search(r'until="([^"]*)"', attributes):
            process.wait_until(lambda: until[1] in process.output())
        else:
            self._output = process.finish()


class Extras(unittest.TestCase):
    def test_the_first_example_of_each_extra_runs_with_the_newest_versions(self) -> None:
        extras = tomllib.loads((HOME / "pyproject.toml").read_text())["project"]["optional-dependencies"]
        self.assertEqual(EXAMPLES.keys(), extras.keys(), "each extra needs an example in the manual, and a row in EXAMPLES")
        dist = Path(self.enterContext(tempfile.TemporaryDirectory()))
        run(sys.executable, "-m", "build", "--no-isolation", "--wheel", "--outdir", dist, HOME)
        (wheel,) = dist.glob("*.whl")
        for extra, example in EXAMPLES.items():
            with self.subTest(extra), ExitStack() as stack:
                project = Project(stack, f"{wheel}[{extra}]")
                print(f"\n{extra}:", *project.installed, file=sys.stderr)
                project.follow(example)
