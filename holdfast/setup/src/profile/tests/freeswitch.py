"""Tests the FreeSWITCH profile's scripts against a fake console and a fake clock. tests.rs runs this file."""

import io
import json
import os
import runpy
import sqlite3
import unittest
from contextlib import closing, redirect_stdout
from pathlib import Path
from tempfile import TemporaryDirectory
from unittest.mock import Mock, patch

import check
import directories
import recordings
import recover
import switch

VIP = "10.0.0.130"
NODE = "10.0.0.131"
TAKEOVER = Path(switch.__file__).parent / "../fusionpbx/takeover.py"


class Clock:
    """Replaces the module `time`, and the event that would end `resume_all` after two minutes."""

    def __init__(self):
        self.now = 0.0

    def monotonic(self):
        return self.now

    def time_ns(self):
        return int(self.now * 1e9)

    def sleep(self, seconds):
        self.now += seconds

    def wait(self, seconds):
        self.sleep(seconds)

    def is_set(self):
        return self.now > 120


class FreeSwitch:
    """Replaces the console. It answers only the commands that these tests need."""

    def __init__(self):
        self.states = {}
        self.restored = set()
        self.masked = set()
        self.global_variables = {}
        self.sip_profile = ""
        self.core = ""
        self.appending = set()
        # `sofia recover` finds these legs only after this many calls, because their SIP profile starts late.
        self.late_legs = []
        self.early_recoveries = 0

    def variables(self):
        return self.global_variables

    def channels(self):
        return [{"uuid": leg, "state": state} for leg, state in self.states.items()]

    def start_recording(self, leg, target):
        Path(target).open("a" if leg in self.appending else "w").close()
        self.masked.discard(target)
        event = {"Event-Name": "MEDIA_BUG_START", "Unique-ID": leg, "Media-Bug-Target": target}
        recordings.hear({**event, "variable_record_append": str(leg in self.appending).lower()}, {})

    def exchange(self, request):
        match request.split():
            case ["bgapi", "uuid_record", leg, "start", target]:
                self.start_recording(leg, target)
            case _:
                raise AssertionError(f"unexpected request: {request}")

    def ask(self, command):
        match command.split():
            case ["eval", leg, *_]:
                return self.states[leg.removeprefix("uuid:")]
            case ["uuid_exists", leg]:
                return str(leg in self.states).lower()
            case ["uuid_getvar", leg, "recovered"]:
                return "true" if leg in self.restored else "_undef_"
            case ["xml_locate", *_, "sofia.conf"]:
                profile = f'<profile name="internal"><settings>{self.sip_profile}</settings></profile>'
                return f"<configuration><profiles>{profile}</profiles></configuration>"
            case ["xml_locate", *_, "switch.conf"]:
                return f"<configuration><settings>{self.core}</settings></configuration>"
            case ["uuid_setvar", leg, "record_append", "true"]:
                self.appending.add(leg)
            case ["uuid_record", leg, "mask", target]:
                self.masked.add(target)
                event = {"Event-Name": "API", "API-Command-Argument": f"{leg} mask {target}"}
                recordings.hear(event, {})
            case ["uuid_kill", leg]:
                del self.states[leg]
            case ["sofia", "recover"] if self.early_recoveries > 0:
                self.early_recoveries -= 1
            case ["sofia", "recover"]:
                self.states.update(dict.fromkeys(self.late_legs, "CS_EXCHANGE_MEDIA"))
            case _:
                raise AssertionError(f"unexpected command: {command}")
        return "+OK"


class HungConsole:
    def ask(self, command):
        raise TimeoutError(command)


class Site(unittest.TestCase):
    """Gives the scripts a temporary directory, the fake console and the fake clock."""

    def setUp(self):
        top = TemporaryDirectory()
        self.addCleanup(top.cleanup)
        self.top = Path(top.name)
        self.clock = Clock()
        self.freeswitch = FreeSwitch()
        for module in (directories, recordings, recover, switch):
            self.replace(module, "Console", lambda: self.freeswitch)
        for module in (recordings, recover):
            self.replace(module, "time", self.clock)
        for module in (check, directories, switch):
            self.replace(module, "directory", self.directory)
        self.replace(switch, "FUSIONPBX_SETTINGS", self.top / "config.conf")

    def replace(self, module, name, value):
        replacement = patch.object(module, name, value)
        replacement.start()
        self.addCleanup(replacement.stop)

    def directory(self, variable):
        (self.top / variable).mkdir(exist_ok=True)
        return self.top / variable


class Recordings(Site):
    def setUp(self):
        super().setUp()
        notes = self.directory("db_dir")
        self.replace(recordings, "NOTES", notes)
        self.replace(recordings, "RUNNING", notes / "running")
        self.replace(recordings, "INTERRUPTED", notes / "interrupted")
        recordings.RUNNING.mkdir()
        self.file = self.directory("recordings_dir") / "call.wav"
        self.freeswitch.states["leg"] = "CS_EXCHANGE_MEDIA"
        self.freeswitch.start_recording("leg", str(self.file))

    def kill_and_prepare(self):
        self.freeswitch.masked.clear()
        self.freeswitch.appending.clear()
        self.clock.sleep(1)
        recordings.set_aside()

    def assert_is_resumed(self):
        self.assertTrue(self.file.exists())
        self.assertEqual(list(recordings.INTERRUPTED.iterdir()), [])

    def test_a_restored_call_does_not_overwrite_its_recording(self):
        self.file.write_text("first part")
        self.kill_and_prepare()
        recordings.resume_all(self.clock)
        self.assert_is_resumed()
        self.assertEqual([part.read_text() for part in self.file.parent.glob("call.until-*.wav")], ["first part"])
        self.assertEqual(self.freeswitch.masked, set())

    def test_an_mp3_file_goes_on_in_one_piece_whether_or_not_the_dialplan_appends(self):
        files = [self.file.with_name("replacing.mp3"), self.file.with_name("appending.mp3")]
        for file in files:
            self.freeswitch.start_recording("leg", str(file))
            self.freeswitch.appending.add("leg")
            file.write_text("first part")
        self.freeswitch.ask(f"uuid_record leg mask {files[0]}")
        for _ in range(2):
            self.kill_and_prepare()
            recordings.resume_all(self.clock)
            self.assertEqual([file.read_text() for file in files], ["first part"] * 2)
            self.assertIn(str(files[0]), self.freeswitch.masked)
        self.assertEqual({part.name.split(".")[0] for part in self.file.parent.glob("*.until-*")}, {"call"})

    def test_a_dialplan_that_starts_an_mp3_file_again_never_overwrites_it(self):
        file = self.file.with_name("replacing.mp3")
        self.freeswitch.start_recording("leg", str(file))
        file.write_text("first part")
        self.kill_and_prepare()
        recordings.resume_all(self.clock)
        # The next kill comes between the return of the name and the start of the recording.
        self.kill_and_prepare()
        recordings.give_name_back(file)
        self.kill_and_prepare()
        self.freeswitch.start_recording("leg", str(file))
        recordings.resume_all(self.clock)
        self.assertEqual([part.read_text() for part in file.parent.glob("replacing.until-*")], ["first part"])

    def test_a_console_that_times_out_is_replaced_and_the_recording_resumes(self):
        self.kill_and_prepare()
        consoles = [HungConsole(), self.freeswitch]
        self.replace(recordings, "Console", lambda: consoles.pop(0))
        recordings.resume_all(self.clock)
        self.assert_is_resumed()

    def test_a_mask_survives_a_second_kill_between_the_resume_and_the_mask(self):
        self.freeswitch.ask(f"uuid_record leg mask {self.file}")
        self.kill_and_prepare()
        self.freeswitch.start_recording("leg", str(self.file))
        self.kill_and_prepare()
        recordings.resume_all(self.clock)
        self.assert_is_resumed()
        self.assertEqual(self.freeswitch.masked, {str(self.file)})

    def test_notes_that_cannot_be_listed_do_not_count_as_no_notes(self):
        with self.assertRaises(NotADirectoryError):
            recordings.read_all(self.file)
        self.assertEqual(recordings.read_all(self.top / "absent"), {})


class Recovery(Site):
    def test_the_calls_of_a_sip_profile_that_starts_late_are_restored(self):
        self.freeswitch.late_legs = ["late"]
        self.freeswitch.early_recoveries = 30
        recover.main()
        self.assertIn("late", self.freeswitch.states)

    def test_only_a_restored_leg_that_waits_for_its_partner_is_ended(self):
        self.freeswitch.states = {"orphaned": "CS_RESET", "talking": "CS_EXCHANGE_MEDIA", "new": "CS_RESET"}
        self.freeswitch.restored = {"orphaned", "talking"}
        recover.main()
        self.assertEqual(list(self.freeswitch.states), ["talking", "new"])


class Settings(Site):
    def advice_that_names_the_vip(self):
        with patch.dict(os.environ, HOLDFAST_VIP=VIP, HOLDFAST_VIPS=VIP):
            return [line for line in check.check_settings(self.freeswitch) if VIP in line]

    def test_a_sip_profile_must_not_use_the_address_of_a_node(self):
        self.freeswitch.global_variables["local_ip_v4"] = NODE
        self.freeswitch.sip_profile = check.param("sip-ip", VIP) + check.param("rtp-ip", VIP)
        self.assertEqual(self.advice_that_names_the_vip(), [])
        for address in (NODE, "auto"):
            self.freeswitch.sip_profile = check.param("sip-ip", VIP) + check.param("rtp-ip", address)
            expected = f"In the SIP profile internal, set {check.param('rtp-ip', VIP)}."
            self.assertEqual(self.advice_that_names_the_vip(), [expected])

    def test_a_detected_address_must_be_fixed_even_while_it_is_the_vip(self):
        self.freeswitch.global_variables["local_ip_v4"] = VIP
        variables = self.directory("conf_dir") / "vars.xml"
        domain = '<X-PRE-PROCESS cmd="set" data="domain=$${local_ip_v4}"/>'
        fixed = f'<X-PRE-PROCESS cmd="set" data="local_ip_v4={VIP}"/>'
        variables.write_text(domain)
        self.assertEqual(self.advice_that_names_the_vip(), [f"In vars.xml, begin with {fixed}."])
        variables.write_text(domain + fixed)
        self.assertEqual(len(self.advice_that_names_the_vip()), 1)
        variables.write_text(fixed + domain)
        self.assertEqual(self.advice_that_names_the_vip(), [])

    def reports_an_xml_error(self, text):
        (self.directory("log_dir") / "freeswitch.xml.fsxml").write_text(text)
        return any("XML error" in line for line in check.check_files())

    def test_broken_xml_is_reported_but_not_what_freeswitch_accepts(self):
        self.assertTrue(self.reports_an_xml_error("<context><extension></ext></context>"))
        self.assertFalse(self.reports_an_xml_error('<context><!-- <old> --><action data="a<b"/></context>'))

    def test_the_log_directory_keeps_the_default_class(self):
        with redirect_stdout(io.StringIO()) as output:
            directories.main()
        self.assertIn(f"default {self.directory('log_dir')}", output.getvalue().splitlines())


class Formats(Site):
    def test_a_password_is_decoded_as_freeswitch_decodes_it(self):
        param = check.param("password", "a&copy &amp;lt; &#x416;&#1046;Ж>'")
        switch.loaded_configuration().write_text(f'<configuration name="event_socket.conf">{param}</configuration>')
        self.assertEqual(switch.console_settings(), {"password": "a&copy &lt; ЖЖЖ>'"})

    def test_a_value_that_freeswitch_does_not_escape_is_read(self):
        self.freeswitch.core = check.param("password", 'a&amp;<!b&"c<') + check.param("name", "&#x416; &lt;1&gt;")
        settings = check.settings_of(check.configuration(self.freeswitch, "switch.conf"))
        self.assertEqual(settings, {"password": 'a&<!b&"c<', "name": "Ж <1>"})


class Console(unittest.TestCase):
    def test_a_directory_of_the_service_may_have_quotes(self):
        text = r"""DAEMON_OPTS="-nonat -conf '/a b' -log \"/журнал 1\" -db /c" """
        with patch.object(Path, "exists", return_value=True), patch.object(Path, "read_text", return_value=text):
            self.assertEqual([str(switch.directory(name)) for name in ("conf_dir", "log_dir", "db_dir")], ["/a b", "/журнал 1", "/c"])

    def test_an_event_keeps_the_name_of_its_recording(self):
        event = {"Media-Bug-Target": "/a/%2B49 Ж'\n.wav"}
        body = json.dumps(event, ensure_ascii=False).encode()
        answers = b"Reply-Text: +OK\n\nContent-Length: %d\nContent-Type: text/event-json\n\n%s" % (len(body), body)
        requests = io.BytesIO()
        console = object.__new__(switch.Console)
        console.socket = Mock()
        console.stream = io.BufferedRWPair(io.BytesIO(answers), requests)
        self.assertEqual(next(console.subscribe(["MEDIA_BUG_START"], [])), event)
        self.assertEqual(requests.getvalue(), b"event json MEDIA_BUG_START\n\n")

    def test_a_leg_that_is_named_after_its_call_id_stays_one_argument(self):
        console = Mock()
        console.channels.return_value = [{"uuid": "a'b@host", "state": "CS_RESET"}]
        console.ask.return_value = ""
        recover.waiting_legs(console)
        list(recordings.in_progress(console))
        asked = [call.args[0] for call in console.ask.call_args_list]
        self.assertEqual(asked, [r"uuid_getvar a\'b@host recovered", r"uuid_buglist a\'b@host"])


class FusionPbx(Site):
    def setUp(self):
        super().setUp()
        switch.FUSIONPBX_SETTINGS.write_text("#database\ndatabase.0.password = 'a b'\nproject.path =\ncache.method = file\n")

    def advice(self):
        with patch.dict(os.environ, HOLDFAST_VIP=VIP, HOLDFAST_VIPS=VIP):
            return "\n".join(check.check_settings(self.freeswitch))

    def test_its_settings_are_read_with_and_without_quotes(self):
        self.assertEqual(switch.fusionpbx_settings(), {"database.0.password": "a b", "project.path": "", "cache.method": "file"})

    def test_a_semicolon_begins_a_comment_only_outside_quotes(self):
        switch.FUSIONPBX_SETTINGS.write_text('a = "x;Ж y" ; old\nb = file ; usual\n')
        self.assertEqual(switch.fusionpbx_settings(), {"a": "x;Ж y", "b": "file"})

    def test_only_the_settings_without_a_page_are_given_as_xml(self):
        (self.directory("conf_dir") / "vars.xml").write_text('<X-PRE-PROCESS cmd="set" data="external_sip_ip=$${local_ip_v4}"/>')
        advice = self.advice()
        self.assertIn(f'local_ip_v4 with the value "{VIP}", the category "IP Address" and the order 000', advice)
        self.assertIn('SIP Profiles > internal, enable the setting track-calls with the value "true"', advice)
        for line in advice.splitlines():
            self.assertEqual("<" in line, "switch.conf.xml, which has no web page" in line, line)

    def test_a_switchname_is_wanted_only_with_a_database_server(self):
        self.assertNotIn("switchname", self.advice())
        self.freeswitch.core = check.param("switchname", "pbx")
        self.assertIn("remove switchname", self.advice())
        self.freeswitch.core = check.param("core-db-dsn", "pgsql://host=db")
        self.assertIn(check.param("switchname", "pbx"), self.advice())

    def test_a_cache_that_is_not_emptied_is_reported(self):
        self.assertNotIn("cache", self.advice())
        switch.FUSIONPBX_SETTINGS.write_text("cache.method = memcache\n")
        self.assertIn("set cache.method = file", self.advice())

    def test_a_call_record_that_was_set_aside_while_empty_is_queued_again_once_it_is_complete(self):
        queue = self.directory("log_dir") / "xml_cdr"
        (queue / "failed/size").mkdir(parents=True)
        records = {"empty": "", "begun": "<cdr>", "complete": "<cdr></cdr>\n", "huge": f"<cdr>{' ' * (3 << 20)}</cdr>"}
        for name, text in records.items():
            (queue / f"failed/size/{name}.cdr.xml").write_text(text)
        runpy.run_path(str(TAKEOVER))["requeue_call_records"]()
        self.assertEqual([record.name for record in queue.glob("*.xml")], ["complete.cdr.xml"])

    def test_a_server_takes_over_only_the_rows_of_those_that_have_run_this_pbx(self):
        adopt = runpy.run_path(str(TAKEOVER))["adopt_switch"]
        (self.directory("db_dir") / "a-damaged.db").write_text("no database" * 100)
        with closing(sqlite3.connect(self.directory("db_dir") / "core.db")) as database:
            database.executescript("""CREATE TABLE registrations (hostname, orig_hostname);
                INSERT INTO registrations VALUES ('n1', 'n1'), ('other', 'other')""")
            for host in ("n1", "n2", "n3"):
                with patch("socket.gethostname", return_value=host), redirect_stdout(io.StringIO()):
                    adopt()
                self.assertEqual(database.execute("SELECT * FROM registrations").fetchall(), [(host, host), ("other", "other")])


if __name__ == "__main__":
    unittest.main()
