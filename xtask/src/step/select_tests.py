"""Runs `unittest` on some of the tests that its arguments load. The exit code is 5 if none is selected.

`unittest -k` cannot leave tests out, does not apply to a test that is named in full, and before Python 3.12 succeeds
without a test.
"""

import argparse
import os
import sys
import unittest
from collections.abc import Iterator

NO_TESTS = 5


def cases(tests: unittest.TestSuite | unittest.TestCase) -> Iterator[unittest.TestCase]:
    if isinstance(tests, unittest.TestSuite):
        for member in tests:
            yield from cases(member)
    else:
        yield tests


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, allow_abbrev=False)
    parser.add_argument("--only", default="", help="text that a test's full name must contain")
    parser.add_argument("--without", action="append", default=[], help="the name of a test method to leave out")
    parser.add_argument("--long", action="append", default=[], help="text in the full names of tests to leave out")
    options, arguments = parser.parse_known_args()

    def is_selected(case: unittest.TestCase) -> bool:
        if any(text in case.id() for text in options.long):
            return False
        return options.only in case.id() and case.id().rpartition(".")[2] not in options.without

    class Program(unittest.TestProgram):
        def runTests(self) -> None:
            if self.testLoader.errors:
                sys.exit("\n".join(self.testLoader.errors))
            self.test = unittest.TestSuite(filter(is_selected, cases(self.test)))
            if not self.test.countTestCases():
                sys.exit(NO_TESTS)
            super().runTests()

    # Import from the absolute working directory, as `python -m unittest` does. The empty path that `python -c` sets would follow
    # a `chdir`.
    sys.path[0] = os.getcwd()
    Program(module=None, argv=["unittest", *arguments])


if __name__ == "__main__":
    main()
