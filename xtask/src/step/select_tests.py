"""Runs `unittest` on some of the tests that its arguments load. The exit code is 5 if none is selected.

`unittest -k` cannot leave tests out, does not apply to a test that is named in full, and before Python 3.12 succeeds
without a test.

A test, subtest, set-up or tear-down that takes longer than DANUBE_TEST_LIMIT_S seconds ends the run. 0 means no limit.
"""

import argparse
import faulthandler
import os
import select
import signal
import sys
import time
import traceback
import unittest
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

NO_TESTS = 5
DEFAULT_LIMIT_S = 600
# Makes the tests' process print its stacks and die. No test uses this signal, and it causes no core dump.
DUMP_SIGNAL = signal.SIGVTALRM
DUMP_LIMIT_S = 10


class Watchdog:
    """Ends this process and its descendants if an activity exceeds the limit.

    It runs in a child process. An alarm or a thread would disturb tests that use signals or fork, and would need the GIL.
    """

    def __init__(self, limit_s: float) -> None:
        self._limit_s = limit_s
        self._watched = os.getpid()
        if not limit_s:
            return
        reader, self._writer = os.pipe()
        if os.fork() == 0:
            try:
                os.close(self._writer)
                signal.signal(signal.SIGINT, signal.SIG_IGN)
                self._watch(reader)
            except Exception:
                traceback.print_exc()
            finally:
                os._exit(0)
        os.close(reader)
        faulthandler.register(DUMP_SIGNAL, chain=True)

    def begin(self, activity: str) -> None:
        if self._limit_s:
            os.write(self._writer, f"{activity}\n".encode())

    def _watch(self, reader: int) -> None:
        activity = "loading the tests"
        deadline = time.monotonic() + self._limit_s
        unfinished_line = b""
        # A fork of the watched process can keep the pipe open after that process has ended.
        while self._is_watched_alive():
            if select.select([reader], [], [], 1)[0]:
                if not (received := os.read(reader, 1 << 16)):
                    return
                *lines, unfinished_line = (unfinished_line + received).split(b"\n")
                if lines:
                    activity = lines[-1].decode()
                deadline = time.monotonic() + self._limit_s
            elif time.monotonic() > deadline:
                return self._end_run(activity)

    def _is_watched_alive(self) -> bool:
        return os.getppid() == self._watched

    def _end_run(self, activity: str) -> None:
        print(f"\nTimeoutError: {activity} has not ended within {self._limit_s:g} s (DANUBE_TEST_LIMIT_S)", file=sys.stderr)
        doomed = set(descendants(self._watched)) - {os.getpid()}
        os.kill(self._watched, DUMP_SIGNAL)
        deadline = time.monotonic() + DUMP_LIMIT_S
        while self._is_watched_alive() and time.monotonic() < deadline:
            time.sleep(0.01)
        if self._is_watched_alive():
            doomed.add(self._watched)
        for process in doomed:
            with suppress(OSError):
                os.kill(process, signal.SIGKILL)


def descendants(ancestor: int) -> list[int]:
    """Returns the ids of a process's descendants, or none on a system without `/proc`."""
    parents = {}
    for directory in Path("/proc").glob("[0-9]*"):
        with suppress(OSError):
            parents[int(directory.name)] = int((directory / "stat").read_bytes().rpartition(b")")[2].split()[1])
    found = [ancestor]
    for process in found:
        found += [child for child, parent in parents.items() if parent == process]
    return found[1:]


def cases(tests: unittest.TestSuite | unittest.TestCase) -> Iterator[unittest.TestCase]:
    if isinstance(tests, unittest.TestSuite):
        for member in tests:
            yield from cases(member)
    else:
        yield tests


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, allow_abbrev=False)
    parser.add_argument("--only", default="", help="text that a test's full name must contain")
    parser.add_argument("--long", action="append", default=[], help="text in the full names of tests to leave out")
    options, arguments = parser.parse_known_args()

    def is_selected(case: unittest.TestCase) -> bool:
        if any(text in case.id() for text in options.long):
            return False
        return options.only in case.id()

    watchdog = Watchdog(float(os.environ.get("DANUBE_TEST_LIMIT_S") or DEFAULT_LIMIT_S))

    class Suite(unittest.TestSuite):
        def __iter__(self) -> Iterator[unittest.TestCase]:
            # A suite runs the fixtures of classes and modules after it has taken the next test.
            for case in super().__iter__():
                watchdog.begin(f"the set-up or tear-down before {case.id()}")
                yield case
            watchdog.begin("the last tear-down or the exit")

    class Result(unittest.TextTestResult):
        def startTest(self, test: unittest.TestCase) -> None:
            watchdog.begin(test.id())
            super().startTest(test)

        def addSubTest(self, test: unittest.TestCase, subtest: unittest.TestCase, error: object) -> None:
            # One test can consist of a whole list of scenarios.
            watchdog.begin(test.id())
            super().addSubTest(test, subtest, error)

    class Runner(unittest.TextTestRunner):
        resultclass = Result

    class Program(unittest.TestProgram):
        def runTests(self) -> None:
            if self.testLoader.errors:
                sys.exit("\n".join(self.testLoader.errors))
            self.test = Suite(filter(is_selected, cases(self.test)))
            if not self.test.countTestCases():
                sys.exit(NO_TESTS)
            super().runTests()

    # Import from the absolute working directory, as `python -m unittest` does. The empty path that `python -c` sets would follow
    # a `chdir`.
    sys.path[0] = os.getcwd()
    Program(module=None, argv=["unittest", *arguments], testRunner=Runner)


if __name__ == "__main__":
    main()
