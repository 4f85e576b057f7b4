"""The tests run on the lowest version of each dependency that the package allows."""

import re
import tomllib
import unittest

from support import HOME


class LowestVersions(unittest.TestCase):
    def test_each_lower_bound_is_pinned(self):
        project = tomllib.loads((HOME / "pyproject.toml").read_text())["project"]
        pinned = "".join((HOME / file).read_text().lower() for file in ("lowest/requirements.txt", "requirements.txt"))
        for requirements in (project["dependencies"], *project["optional-dependencies"].values()):
            for name, version in re.findall(r"([\w-]+)(?:\[\w+\])?>=([\d.]+)", " ".join(requirements).lower()):
                # The first pin counts, so the second file serves only for what the first lacks.
                self.assertRegex(re.search(rf"^{name}==(.*)", pinned, re.MULTILINE)[1], rf"^{re.escape(version)}\b", name)
