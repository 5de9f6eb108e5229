"""Runs scripts/check.sh in a small tree, with stand-ins for the Rust tools."""

import os
import shutil
import subprocess
import tempfile
import unittest
from pathlib import Path

SCRIPTS = Path("..").resolve()
STALE_PATCH = "diff --git a/code b/code\n--- a/code\n+++ b/code\n@@ -1 +1 @@\n-old\n+mutated\n"


class Check(unittest.TestCase):
    def test_a_stale_patch_fails_in_an_archive_that_is_unpacked_in_another_repository(self):
        outer = Path(self.enterContext(tempfile.TemporaryDirectory()))
        subprocess.run(["git", "init", "--quiet", outer], check=True)
        root = outer / "unpacked"
        files = {
            "code": "new\n",
            "tests/mutations/stale.patch": STALE_PATCH,
            ".github/workflows/ci.yml": "",
            "scripts/check-rust-version.sh": "#!/bin/sh\n",
            "bin/cargo": "#!/bin/sh\n",
            "bin/rustc": "#!/bin/sh\n",
        }
        for name, text in files.items():
            (root / name).parent.mkdir(parents=True, exist_ok=True)
            (root / name).write_text(text)
            (root / name).chmod(0o755)
        for name in ("check.sh", "env.sh"):
            shutil.copy(SCRIPTS / name, root / "scripts")
        environment = {**os.environ, "PATH": f"{root}/bin:{os.environ['PATH']}", "LC_ALL": "C"}
        check = subprocess.run([root / "scripts/check.sh"], env=environment, capture_output=True, text=True, check=False)
        self.assertNotEqual(check.returncode, 0)
        self.assertIn("code: patch does not apply", check.stderr)
