"""Tests the profiles' shell scripts in a temporary directory, with stub programs. tests.rs runs this file."""

import os
import shutil
import subprocess
import sys
import unittest
from itertools import product
from pathlib import Path
from tempfile import TemporaryDirectory

import tomllib

PROFILES = Path(__file__).resolve().parents[5] / "deploy/profiles"
NAMES = ["Main Trunk", "Trunk 1 900 2 3", "a!b,c;d|e<f&'g\"", "Москва 1", "東京\u3000本社", "Ж" * 40]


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
        return subprocess.run(command, env=environment, capture_output=True, errors="replace", timeout=60, check=False)


class Redis(Server):
    def test_it_starts_although_the_locale_has_not_been_generated(self):
        self.stub("install", "")
        self.stub("nft", "")
        self.stub("setpriv", 'shift 3; exec "$@"')
        # Redis 8 makes this call, and exits if it fails.
        server = "import locale; locale.setlocale(locale.LC_COLLATE, ''); print('started')"
        self.stub("redis-server", server, sys.executable)
        for variable in ("LANG", "LC_ALL"):
            variables = {"HOLDFAST_MOUNT": str(self.top), variable: "xx_XX.UTF-8"}
            ended = self.run_with_stubs(["sh", PROFILES / "kamailio/redis.sh"], **variables)
            self.assertEqual(ended.stdout, "started\n", ended.stderr)


class FusionPbx(Server):
    def test_a_job_gets_one_guard_and_only_if_it_is_a_shell_script(self):
        texts = {"shell": "#!/bin/sh\necho ran\n", "php": "#!/usr/bin/php\n", "own": "#!/bin/sh\nholdfast if-active true\n"}
        for name, text in texts.items():
            (self.top / name).write_text(text)
        for _ in range(2):
            jobs = [self.top / name for name in ("absent", *texts)]
            self.assertEqual(self.run_with_stubs([PROFILES / "fusionpbx/guard-jobs.sh", *jobs]).returncode, 0)
        self.assertEqual([(self.top / name).read_text() for name in ("php", "own")], [texts["php"], texts["own"]])
        guarded = (self.top / "shell").read_text().replace("/etc/systemd/system/freeswitch.service.d", str(self.top))
        self.assertEqual(guarded.count("if-active"), 1)

        def output(code_of_if_active):
            self.stub("holdfast", f"exit {code_of_if_active}")
            return self.run_with_stubs(["sh", "-c", guarded]).stdout

        self.assertEqual(output(1), "ran\n")
        (self.top / "holdfast-binds.conf").touch()
        self.assertEqual([output(0), output(1)], ["ran\n", ""])

    def test_postgresqls_version_is_that_of_the_installed_cluster_on_the_usual_port(self):
        script = (PROFILES / "fusionpbx/postgresql-version.sh").read_text()
        script = script.replace("/etc/postgresql", str(self.top)).replace("/usr/lib/postgresql", str(self.top))
        self.assertNotEqual(self.run_with_stubs(["sh", "-c", script]).returncode, 0)
        self.stub("postgres", "")
        for version, port, is_installed, expected in [(13, 5433, True, 13), (15, 5432, True, 15), (17, 5434, True, 15), (18, 5432, False, 15)]:
            (self.top / f"{version}/main").mkdir(parents=True)
            (self.top / f"{version}/main/postgresql.conf").write_text(f"port = {port}\n")
            if is_installed:
                (self.top / f"{version}/bin").symlink_to(self.top / "bin")
            self.assertEqual(self.run_with_stubs(["sh", "-c", script]).stdout, f"{expected}\n")


class Asterisk(Server):
    def write(self, name, text=""):
        path = self.top / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text.replace("TOP", str(self.top)))
        return path

    def test_the_directories_of_a_stopped_asterisk_are_read_as_it_would_read_them(self):
        for name in ("my data;1/moh/a", "ключи/keys/a", "old/a", "a&b|c/a"):
            self.write(name)
        settings = "astspooldir => TOP/old\nAstSpoolDir = TOP/a&b|c ; moved\nastdatadir => TOP/my data\\;1\nastkeydir => TOP/ключи\n"
        self.write("etc/asterisk.conf", f"[directories]\n{settings}")
        self.stub("asterisk", "exit 1")
        script = (PROFILES / "asterisk/directories.sh").read_text().replace("/etc/asterisk", f"{self.top}/etc")
        lines = self.run_with_stubs(["sh", "-c", script]).stdout.replace(f"{self.top}/", "").splitlines()
        self.assertEqual(lines[:3], ["default ключи/keys", "default a&b|c", "default my data;1/moh"])

    def test_locks_are_found_in_the_spool_that_asterisk_uses(self):
        script = (PROFILES / "asterisk/locks.sh").read_text()
        script = script.replace("/etc/asterisk", f"{self.top}/etc").replace("/var/spool/asterisk", f"{self.top}/usual")
        self.stub("setpriv", 'shift 5; exec "$@"')
        settings = self.write("etc/asterisk.conf")
        for section, spool in [("[directories](!)", "my спул;1"), ("[directories](!)", "usual"), ("[directories]", "my спул;1")]:
            # The comment is in Latin-1.
            settings.write_bytes(f"{section}\nAstSpoolDir => {self.top}/my спул\\;1 ; ".encode() + b"ge\xe4ndert\n")
            locks = [self.write(f"{spool}/voicemail/{name}/{name}/INBOX/.lock") for name in NAMES]
            self.run_with_stubs(["sh", "-c", script, "sh", "remove"], LC_ALL="C.UTF-8")
            self.assertEqual([lock for lock in locks if lock.exists()], [], section)

    def test_only_the_empty_locks_of_mailboxes_are_removed(self):
        self.write("etc/asterisk.conf", "[directories]\nastspooldir => TOP/spool ; moved\n")
        script = (PROFILES / "asterisk/locks.sh").read_text().replace("/etc/asterisk", f"{self.top}/etc")
        self.stub("setpriv", 'shift 5; exec "$@"')
        self.assertEqual(self.run_with_stubs(["sh", "-c", script, "sh", "remove"]).returncode, 0)
        mailboxes = "spool/voicemail/default"
        stale = [self.write(f"{mailboxes}/{name}/.lock") for name in ("101/INBOX", "102")]
        others = [self.write(f"{mailboxes}/103/Old/.lock", "data"), self.write(f"{mailboxes}/101/INBOX/msg0000.txt")]
        os.utime(stale[0], (0, 0))

        [alarm] = self.run_with_stubs(["sh", "-c", script, "sh", "check"]).stdout.splitlines()
        self.assertTrue(alarm.endswith(f"Delete {stale[0]}."), alarm)
        self.run_with_stubs(["sh", "-c", script, "sh", "remove"])
        self.assertEqual([path for path in stale + others if path.exists()], others)


def task_processor(name, done=10, waiting=0, times=()):
    """Returns a row of `core show taskprocessors`. Asterisk cuts and pads a name by bytes, even within a character."""
    numbers = (done, waiting, 900, 450, 500, *times)
    return (name.encode()[:61] + b"-0000003c").ljust(70) + "".join(f" {number:10}" for number in numbers).encode() + b"\n"


def channel(name, state="Up", application="Dial", data="", bridge="", unique_id="1700000000.1"):
    """Returns a row of `core show channels concise`, which is the same in Asterisk 16, 20 and 22."""
    return f"PJSIP/{name}-00000001!{name}!{name}!1!{state}!{application}!{data}!101!{name}!!3!25!{bridge}!{unique_id}\n"


class AsteriskConsole(Server):
    """Runs the commands of Asterisk's unit with each awk, and with a stand-in for rasterisk."""

    # Asterisk 16 and early versions of 20 have no further columns. Later ones add the shortest and the longest time.
    TIMES = ((), (3, 12345678901))

    def setUp(self):
        super().setUp()
        # The second question about the queues gets the answer in `later`, if there is one.
        self.stub("sleep", f"cd {self.top}; [ ! -e later ] || mv later taskprocessors")
        self.console('cat "${2##* }"')
        (self.top / "waitfullybooted").write_text("Asterisk has fully booted.\n")

    def console(self, script):
        self.stub("rasterisk", f"cd {self.top}; {script}")

    def run_command(self, key, **answers):
        unit = tomllib.loads((PROFILES / "asterisk/units.toml").read_text())["unit"][1]
        command = [word.replace("/usr/sbin", f"{self.top}/bin") for word in unit[key]]
        results = set()
        for awk in filter(None, map(shutil.which, ("awk", "gawk", "mawk"))):
            self.stub("awk", f'exec {awk} "$@"')
            for name, answer in answers.items():
                (self.top / name).write_bytes(answer)
            ended = self.run_with_stubs(command, LC_ALL="C.UTF-8")
            results.add((ended.returncode, ended.stdout + ended.stderr))
        [result] = results
        return result

    def probe(self, rows, later=None):
        header = b"\n" + b"Processor".ljust(70) + b"  Processed   In Queue  Max Depth  Low water High water\n"
        footer = b"\n2 taskprocessors\n\n"
        return self.run_command("health_command", taskprocessors=header + rows + footer, later=header + (later or rows) + footer)[0]

    def count(self, *rows):
        return self.run_command("calls_command", concise="".join(rows).encode())

    def test_a_queue_is_judged_by_its_numbers_whatever_its_name(self):
        for name, times in product(NAMES, self.TIMES):
            with self.subTest(name=name, times=times):
                self.assertEqual(self.probe(task_processor(f"pjsip/options/{name}", 9000, 1, times)), 0)
                self.assertEqual(self.probe(task_processor(f"pjsip/options/{name}", 0, 451, times)), 1)

    def test_a_sip_worker_fails_the_probe_only_if_it_does_not_advance(self):
        for times in self.TIMES:
            idle, waiting, advanced = (task_processor("pjsip/distributor", *counts, times) for counts in [(10, 0), (10, 3), (11, 3)])
            self.assertEqual([self.probe(idle), self.probe(waiting), self.probe(waiting, advanced)], [0, 1, 0])

    def test_the_probe_fails_without_the_console(self):
        (self.top / "bin/rasterisk").unlink()
        self.assertEqual(self.probe(task_processor("pjsip/distributor")), 1)

    def test_calls_are_counted_whatever_their_names_and_data(self):
        self.assertEqual(self.count(), (0, "0\n"))
        for name in NAMES:
            ringing = [channel(name, "Ring", data=f"PJSIP/{name}"), channel(name, "Ringing", "AppDial", "(Outgoing Line)")]
            bridged = [channel(name, bridge="b1"), channel(name, application="AppDial", bridge="b1")]
            alone = channel(name, application="Set", data="TEXT=one!\n\ntwo", unique_id=f"{name}-1700000000.1")
            messages = channel(name).replace("PJSIP", "Message")
            self.assertEqual(self.count(alone, *ringing, *bridged, messages), (0, "3\n"), name)

    def test_a_warning_of_the_console_itself_does_not_prevent_the_count(self):
        self.console('echo "No ethernet interface found for seeding global EID."; cat "${2##* }"')
        self.assertEqual([self.count(), self.count(channel("101"))], [(0, "0\n"), (0, "1\n")])

    def test_a_refusal_is_no_count(self):
        refusal = "Command 'core show channels concise' cannot be run during shutdown\n"
        self.assertEqual(self.count(refusal), (1, f"Asterisk answers: {refusal}"))

    def test_during_a_graceful_shutdown_asterisk_is_busy_and_its_calls_are_unknown(self):
        self.console("""echo "Command '$2' cannot be run during shutdown" """)
        self.assertEqual(self.run_command("health_command"), (75, "Asterisk is finishing its calls before it stops or restarts\n"))
        self.assertEqual(self.count(), (1, "Asterisk does not count its calls while it stops or restarts\n"))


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
