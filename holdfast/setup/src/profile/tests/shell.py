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

    def test_the_certificates_of_the_web_server_are_named(self):
        settings = 'ssl_certificate\t/a/full.pem;\n  ssl_certificate_key "/a/key.pem";\n#ssl_certificate /old;\nssl_ciphers /x;'
        self.stub("nginx", f"echo '{settings}'")
        lines = self.run_with_stubs(["sh", PROFILES / "fusionpbx/web-directories.sh"]).stdout.splitlines()
        self.assertEqual([line for line in lines if not line.split()[1].startswith(("/etc", "/usr", "/var"))], ["file /a/full.pem", "file /a/key.pem"])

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

    def named_files(self):
        ended = self.run_with_stubs(["sh", PROFILES / "asterisk/files.sh", self.top / "etc", self.top / "agi"])
        self.assertEqual((ended.returncode, ended.stderr), (0, ""))
        lines = ended.stdout.replace(f"{self.top}/", "").splitlines()
        return sorted(line for line in lines if not line.startswith("file etc/") and "openssl" not in line)

    def test_certificates_scripts_includes_and_prompts_are_named_but_no_comment_or_other_file(self):
        for name in ("my key", "old.pem", "block.pem"):
            self.write(f"keys/{name}", "Bag Attributes\n-----BEGIN PRIVATE KEY-----\n")
        for name in ("bill.php", "prompts/hello.wav", "hostname", "after.sh", "agi/lookup", "bin/route.py"):
            self.write(name)
        self.write("notify").chmod(0o755)
        self.write("site/a b.conf", "exten => 1,1,AGI(TOP/bill.php,x)\n")
        self.write("etc/pjsip.conf", "priv_key_file = TOP/keys/my key ; TOP/keys/old.pem\r\n;--\ncert_file=TOP/keys/block.pem\n--;\n")
        self.write(
            "etc/extensions.conf",
            ''';------ a ruler is no block comment
            #tryinclude "TOP/site/*.conf"
            #include absent.conf
            BIN = TOP/bin
            exten => 3,1,AGI(${BIN}/route.py)
            exten => 2,1,System(TOP/notify ${FILE(TOP/hostname)}\\;TOP/after.sh)
            same => n,Playback(TOP/prompts/hello)''',
        )
        self.write("etc/musiconhold.conf", "[default]\ndirectory=moh\n[site]\ndirectory => TOP/music\n")
        self.write("etc/voicemail.conf", "101 => 1,Sales,sales@example.com\n")
        expected = ["/usr/sbin/sendmail", "after.sh", "agi/lookup", "bill.php", "bin/route.py"]
        expected += ["keys/my key", "music", "notify", "prompts/hello.wav", "site/a b.conf"]
        self.assertEqual(self.named_files(), [f"file {name}" for name in expected])

    def test_the_data_sources_count_only_for_an_enabled_connection(self):
        disabled = "[ENV]\n[asterisk]\nenabled => no\ndsn => asterisk\n"
        self.write("etc/res_odbc.conf", disabled + "#include more.conf\n")
        self.assertEqual(self.named_files(), [])
        self.write("etc/more.conf", "[cdr]\ndsn=cdr\n")
        self.assertIn("file /etc/odbc.ini", self.named_files())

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
