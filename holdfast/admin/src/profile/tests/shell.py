"""Tests the profiles' shell scripts in a temporary directory, with stub programs. tests.rs runs this file."""

import os
import subprocess
import sys
import unittest
from pathlib import Path
from tempfile import TemporaryDirectory

PROFILES = Path(__file__).resolve().parents[5] / "deploy/profiles"


class Server(unittest.TestCase):
    def setUp(self):
        top = TemporaryDirectory()
        self.addCleanup(top.cleanup)
        self.top = Path(top.name)
        (self.top / "bin").mkdir()

    def stub(self, name, script, interpreter="/bin/sh"):
        program = self.top / "bin" / name
        program.write_text(f"#!{interpreter}\n{script}\n")
        program.chmod(0o755)

    def run_with_stubs(self, command, **variables):
        environment = {"PATH": f"{self.top}/bin:{os.environ['PATH']}", **variables}
        return subprocess.run(command, env=environment, capture_output=True, text=True, timeout=60, check=False)


class Redis(Server):
    def test_it_starts_although_the_locale_has_not_been_generated(self):
        self.stub("install", "")
        self.stub("setpriv", 'shift 3; exec "$@"')
        # Redis 8 makes this call, and exits if it fails.
        server = "import locale; locale.setlocale(locale.LC_COLLATE, ''); print('started')"
        self.stub("redis-server", server, sys.executable)
        for variable in ("LANG", "LC_ALL"):
            variables = {"HOLDFAST_MOUNT": str(self.top), variable: "xx_XX.UTF-8"}
            ended = self.run_with_stubs(["sh", PROFILES / "kamailio/redis.sh"], **variables)
            self.assertEqual(ended.stdout, "started\n", ended.stderr)


class Crontab(Server):
    def setUp(self):
        super().setUp()
        self.installed = self.top / "var/spool/cron/crontabs/asterisk"
        self.copy = self.top / "var/lib/asterisk/holdfast.crontab"
        self.installed.parent.mkdir(parents=True)
        self.copy.parent.mkdir(parents=True)
        self.stub("setpriv", 'shift 6; exec "$@"')
        self.stub("crontab", f'if [ "$3" = -l ]; then cat {self.installed}; else cat >{self.installed}; fi')
        # This ends the script after its first round.
        self.stub("sleep", "exit 99")

    def start_unit(self):
        script = (PROFILES / "freepbx/crontab.sh").read_text()
        script = script.replace("/var/", f"{self.top}/var/").replace("/usr/local/", f"{self.top}/usr/local/")
        ended = self.run_with_stubs(["bash", "-c", script], HOLDFAST_NODE="n1")
        self.assertEqual(ended.returncode, 99, ended.stderr)

    def test_a_restored_copy_replaces_the_newer_crontab_of_the_same_node(self):
        self.installed.write_text("@daily old-job\n")
        self.start_unit()
        backup = self.copy.read_text()

        # Without a restore, an edit wins over the copy.
        self.installed.write_text(self.installed.read_text().replace("old-job", "new-job"))
        self.start_unit()
        self.assertIn("new-job", self.copy.read_text())

        self.copy.write_text(backup)
        self.start_unit()
        self.assertIn("old-job", self.installed.read_text())
        self.assertEqual(self.copy.read_text(), backup)
        self.assertIn("new-job", (self.top / "var/backups/crontab.replaced").read_text())


if __name__ == "__main__":
    unittest.main()
