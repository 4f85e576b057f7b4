"""Which step names are found in a workflow's source. They depend on its files alone."""

import ast
import gc
import importlib
import os
import py_compile
import sys
import tempfile
import unittest
import warnings
import zipfile
from pathlib import Path
from unittest.mock import patch

from danube_tasks import workflow
from danube_tasks._steps import source_files

HELPERS = """
from enum import StrEnum

class Names(StrEnum):
    SHIP = "ship"

def run(ctx, name):
    ctx.step("audit", int)
    ctx.step(name, int)
"""
FLOW = """
from danube_tasks import workflow
from order_helpers import Names, run

@workflow("orders")
def flow(ctx):
    # ctx.step("comment", int)
    ctx.step(Names.SHIP, int)
    ctx.step(LATER, int)
    ctx.step("yes" if ctx.data else "no", int)
    ctx.step(f"pay {ctx.data}", int)
    ctx.step("pay " + ctx.data, int)
    ctx.step("pay {who}".format(who=ctx.data), int)
    run(ctx, "wrapped")
    ctx.ask("zoom", "Zoom?")
    model.ask("a prompt", "its context")

LATER = "later"
"""
NAMES = ("audit", "later", "no", *3 * ["pay {}"], "ship", "wrapped", "yes", "zoom", "{}")


def flow_with(preamble, body='ctx.step("own", int)'):
    return f'from danube_tasks import workflow\n{preamble}\n@workflow("orders")\ndef flow(ctx):\n    {body}\n'


class SourceNames(unittest.TestCase):
    def directory(self, files, encoding="utf-8"):
        home = Path(self.enterContext(tempfile.TemporaryDirectory()))
        for name, source in files.items():
            (home / name).parent.mkdir(exist_ok=True)
            (home / name).write_text(source, encoding)
        return home

    def imported(self, home, first="order_flow"):
        with patch.object(sys, "path", [str(home), *sys.path]), patch.dict(sys.modules):
            importlib.import_module(first)
            return importlib.import_module("order_flow").flow

    def test_names_are_read_at_the_import(self):
        home = self.directory({"order_helpers.py": HELPERS, "order_flow.py": FLOW})
        flow = self.imported(home)
        (home / "order_flow.py").write_text("")
        self.assertEqual(flow._policy.names, NAMES)

    def test_a_zip_file_and_a_link_have_the_same_names(self):
        files = {"order_helpers/__init__.py": "from .inner import *", "order_helpers/inner.py": HELPERS, "order_flow.py": FLOW}
        home = self.directory(files)
        (home / "current").symlink_to(home)
        with zipfile.ZipFile(home / "app.pyz", "w") as archive:
            for name, source in files.items():
                archive.writestr(name, source)
        for path in ("current", "app.pyz"):
            self.assertEqual(self.imported(home / path)._policy.names, NAMES)

    def test_the_order_of_imports_does_not_matter(self):
        files = {
            "order_flow.py": flow_with("import order_helpers", "ctx.step(order_helpers.Names.SHIP, int)"),
            "order_helpers.py": f"import order_flow\n{HELPERS}",
        }
        for first in ("order_flow", "order_helpers"):
            self.assertEqual(self.imported(self.directory(files), first)._policy.names, ("audit", "ship", "{}"))

    def test_a_later_import_is_read_but_not_run(self):
        files = {"order_flow.py": flow_with("", "import shop.steps"), "shop/__init__.py": "1 / 0", "shop/steps.py": HELPERS}
        self.assertEqual(self.imported(self.directory(files))._policy.names, ("audit", "{}"))

    def test_other_literals_and_the_environment_stay_out(self):
        preamble = 'import os\nTOKEN = os.environ["TOKEN"]\ndef log_in(ctx, password): ctx.step("log in", print, password)'
        source = flow_with(preamble, 'log_in(ctx, "secret"), wizard.step(TOKEN, 1)')
        with patch.dict(os.environ, TOKEN="private"):
            self.assertEqual(self.imported(self.directory({"order_flow.py": source}))._policy.names, ("log in", "{}"))

    def test_another_encoding_is_read(self):
        source = "# coding: latin-1\n" + flow_with("", 'ctx.step("café", int), ctx.step("\\ud800", int)')
        self.assertEqual(self.imported(self.directory({"order_flow.py": source}, "latin-1"))._policy.names, ("café",))

    def test_a_module_that_replaces_itself_breaks_nothing(self):
        odd = "import sys\nclass Odd:\n    __slots__ = ()\nOdd.Odd = Odd\nsys.modules[__name__] = Odd()"
        home = self.directory({"order_flow.py": flow_with("from odd import Odd"), "odd.py": odd})
        self.assertEqual(self.imported(home)._policy.names, ("own",))

    def test_warnings_of_the_compiler_are_not_repeated(self):
        home = self.directory({"order_flow.py": flow_with(r'DIGIT = "\d"')})
        with warnings.catch_warnings(action="ignore"):
            py_compile.compile(home / "order_flow.py")
        with warnings.catch_warnings(action="error"):
            self.assertEqual(self.imported(home)._policy.names, ("own",))

    def test_a_finalizer_may_parse_too(self):
        # Formatting a traceback calls `ast.parse`, and asyncio does that when it collects a task that has failed.
        def on_collection(phase, info):
            ast.parse("first + second")

        home = self.directory({"order_flow.py": flow_with("len([1, 2])\n" * 2_000)})
        gc.callbacks.append(on_collection)
        self.addCleanup(gc.callbacks.remove, on_collection)
        self.assertEqual(self.imported(home)._policy.names, ("own",))
        self.assertTrue(gc.isenabled())

    def test_a_disabled_garbage_collector_stays_disabled(self):
        gc.disable()
        self.addCleanup(gc.enable)
        self.imported(self.directory({"order_flow.py": flow_with("# Without a garbage collector.")}))
        self.assertFalse(gc.isenabled())

    def test_the_warnings_of_the_application_are_not_hidden(self):
        # Another thread may warn while a source is being parsed.
        def parse(*arguments, real_parse=ast.parse):
            warnings.warn("of the application", stacklevel=1)
            return real_parse(*arguments)

        home = self.directory({"order_flow.py": flow_with("# Beside a warning.")})
        with patch.object(ast, "parse", parse), self.assertWarnsRegex(UserWarning, "of the application"):
            self.imported(home)

    def test_a_module_that_is_read_twice_counts_once(self):
        # That happens when two threads miss the cache at the same time.
        home = self.directory({"order_helpers.py": HELPERS, "order_flow.py": FLOW})
        with patch.object(source_files, "_source_of", source_files._source_of.__wrapped__):
            self.assertEqual(self.imported(home)._policy.names, NAMES)

    def test_code_without_a_source_has_no_names(self):
        home = self.directory({"source.py": flow_with("")})
        py_compile.compile(home / "source.py", home / "order_flow.pyc")
        self.assertEqual(self.imported(home)._policy.names, ())
        self.assertEqual(workflow("orders")(eval('lambda ctx: ctx.step("own", int)', {}))._policy.names, ())
