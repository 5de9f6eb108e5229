"""Checks that the full suite gives the cluster tests what they need."""

import re
import unittest
from pathlib import Path

import catalog

CLUSTER_TESTS = Path(__file__).resolve().parents[3] / "tests/tests"


class EarlierReleases(unittest.TestCase):
    def test_each_test_that_would_be_skipped_without_a_release_gets_one(self):
        names = []
        for file in CLUSTER_TESTS.rglob("*.rs"):
            module = "::".join(file.relative_to(CLUSTER_TESTS).with_suffix("").parts)
            for name, body in re.findall(r"#\[test\]\nfn (\w+)\(\) \{\n(.*?)\n\}", file.read_text(), re.DOTALL):
                if "HOLDFAST_UPGRADE_FROM" in body or "= earlier_release()" in body:
                    names.append(f"{module}::{name}")
        self.assertTrue(names)
        self.assertEqual([name for name in names if not catalog.is_upgrade(name)], [])
