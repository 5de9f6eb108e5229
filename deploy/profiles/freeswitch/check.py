"""Prints a line about each thing that would cost the running FreeSWITCH its calls in a failover."""

import html
import os
import re
import sqlite3
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import closing
from ipaddress import ip_address
from pathlib import Path
from xml.etree.ElementTree import Element, ParseError, fromstring

import recordings
from switch import (
    FUSIONPBX_SETTINGS,
    Console,
    become_owner,
    directory,
    fusionpbx_settings,
    loaded_configuration,
)

JOURNAL = "PRAGMA journal_mode=PERSIST"
FUSIONPBX_CACHE = {"cache.method": "file", "cache.location": "/var/cache/fusionpbx"}
OWN_DROP_IN = "holdfast-binds.conf"
TRUE = ("true", "yes", "on", "t", "enabled", "active", "allow", "1")
# FreeSWITCH writes its tables through a queue, so a call that is younger than this may lack its row.
TRACKED_WITHIN_S = 2
# An operator gets this long to reload the files after an edit.
RELOAD_WITHIN_S = 300


def param(name: str, value: str) -> str:
    return f'<param name="{name}" value="{value}"/>'


def settings_of(element: Element) -> dict[str, str]:
    return {it.get("name", "").lower(): it.get("value", "") for it in element.iterfind("settings/param")}


def configuration(console: Console, name: str) -> Element:
    """Asks FreeSWITCH, because FusionPBX keeps the SIP profiles in its database."""
    answer = console.ask(f"xml_locate configuration configuration name {name}")
    # FreeSWITCH escapes nothing from `<!` to the end of a value, such as a gateway's password.
    answer = re.sub(r'<!.*?(?="(?: [\w:-]+="|/?>))', lambda rest: html.escape(rest[0]), answer)
    return fromstring(answer) if answer.startswith("<") else Element("configuration")


class Files:
    """Words a change for a FreeSWITCH whose settings are in its XML files. A `profile` of None stands for the core."""

    def place(self, profile: str | None) -> str:
        return "In switch.conf.xml" if profile is None else f"In the SIP profile {profile}"

    def setting(self, profile: str | None, name: str, value: str) -> str:
        return f"{self.place(profile)}, set {param(name, value)}."

    def variable(self, name: str, value: str) -> str:
        return f'In vars.xml, add <X-PRE-PROCESS cmd="set" data="{name}={value}"/>.'

    def address(self, vip: str) -> str:
        return f'In vars.xml, begin with <X-PRE-PROCESS cmd="set" data="local_ip_v4={vip}"/>.'


class Pages(Files):
    """Words a change for FusionPBX, which overwrites vars.xml and keeps the SIP profiles in its database."""

    def place(self, profile: str | None) -> str:
        if profile is None:
            return f"In the file {directory('conf_dir')}/autoload_configs/switch.conf.xml, which has no web page"
        return f"Under Advanced > SIP Profiles > {profile}"

    def setting(self, profile: str | None, name: str, value: str) -> str:
        if profile is None:
            return super().setting(profile, name, value)
        return f'{self.place(profile)}, enable the setting {name} with the value "{value}".'

    def variable(self, name: str, value: str) -> str:
        return f'Under Advanced > Variables, add {name} with the value "{value}" and the category "Defaults".'

    def address(self, vip: str) -> str:
        return f'Under Advanced > Variables, add local_ip_v4 with the value "{vip}", the category "IP Address" and the order 000.'


def names_server(source: str) -> bool:
    return ":" in source and not source.startswith("sqlite://")


def check_database(advice: Files, profile: str | None, settings: dict[str, str], names: list[str], journal_key: str) -> Iterator[str]:
    for name in names:
        value = settings.get(name, "")
        if names_server(value):
            # A database server has its own journal.
            return
        if value and ("/" in value or name == "core-db-name"):
            yield f"{advice.place(profile)}, remove {name}, so that the database is replicated and checked in {directory('db_dir')}."
    statement = settings.get(journal_key, "").replace(" ", "").lower()
    if not any(f"journal_mode={mode}" in statement for mode in ("persist", "truncate", "delete")):
        yield advice.setting(profile, journal_key, JOURNAL)


def is_own_address(text: str, vip: str) -> bool:
    """Returns true for an address that could be the VIP, but stays with one server."""
    try:
        address = ip_address(text)
    except ValueError:
        return False
    shared = [ip_address(it.partition("/")[0]) for it in (vip, *os.environ.get("HOLDFAST_VIPS", "").split())]
    return address.version == shared[0].version and not address.is_loopback and address not in shared


def uses_address_too_early() -> bool:
    """Returns true if a variable gets the detected address, because vars.xml sets the fixed one only further down."""
    path = directory("conf_dir") / "vars.xml"
    text = path.read_text(errors="replace") if path.exists() else ""
    before, fixed, _ = "".join(re.findall(r"<X-PRE-PROCESS[^>]*", text)).partition('"local_ip_v4=')
    return bool(fixed) and "${local_ip_v4}" in before


def check_settings(console: Console) -> Iterator[str]:
    variables, core = console.variables(), settings_of(configuration(console, "switch.conf"))
    profiles = {profile.get("name", ""): settings_of(profile) for profile in configuration(console, "sofia.conf").iterfind("profiles/profile")}
    fusionpbx = fusionpbx_settings()
    advice = Pages() if fusionpbx else Files()

    # A variable stays set in the running process after its line was removed.
    if "sofia recover" not in variables.get("api_on_startup", "") or not is_in_a_file(rb"<X-PRE-PROCESS[^>]*api_on_startup="):
        yield advice.variable("api_on_startup", "sofia recover")
    if not is_in_a_file(rb"<X-PRE-PROCESS[^>]*enable_file_write_buffering="):
        yield advice.variable("enable_file_write_buffering", "6400")
    vip, detected = os.environ.get("HOLDFAST_VIP", ""), variables.get("local_ip_v4", "")
    # The detected address differs between the servers, and between a start before and after the VIP's routes are set.
    if "." in vip and is_in_a_file(rb"\$\{local_ip_v4\}"):
        is_fixed = is_in_a_file(rb"<X-PRE-PROCESS[^>]*local_ip_v4=") and not uses_address_too_early()
        if not is_fixed or is_own_address(detected, vip):
            yield advice.address(vip)

    for profile, settings in profiles.items():
        if settings.get("track-calls", "").lower() not in TRUE:
            yield advice.setting(profile, "track-calls", "true")
        yield from check_database(advice, profile, settings, ["odbc-dsn", "dbname"], "db-pre-trans-execute")
        for name in ("sip-ip", "rtp-ip"):
            address = settings.get(name, "auto").replace("auto", detected)
            if vip and is_own_address(address, vip):
                yield advice.setting(profile, name, vip)

    # FusionPBX's profile gives the rows in SQLite to the active node, so only those in a database server need a fixed name.
    sources = [core.get("core-db-dsn", ""), *(settings.get("odbc-dsn", "") for settings in profiles.values())]
    needs_name = not fusionpbx or any(map(names_server, sources))
    if needs_name and not core.get("switchname"):
        yield advice.setting(None, "switchname", "pbx")
    if not needs_name and core.get("switchname"):
        yield f"{advice.place(None)}, remove switchname, because FusionPBX cannot pick up calls with it."
    if directory("db_dir").resolve().is_relative_to("/dev"):
        yield f"Move the databases from {directory('db_dir').resolve()} to /var/lib/freeswitch/db."
    yield from check_database(advice, None, core, ["core-db-dsn", "core-db-name"], "core-db-pre-trans-execute")
    for key, value in FUSIONPBX_CACHE.items():
        if fusionpbx.get(key, value).rstrip("/") != value:
            yield f"In the file {FUSIONPBX_SETTINGS}, set {key} = {value}, because only that cache is emptied after a failover."


def xml_files() -> list[Path]:
    return [it for it in directory("conf_dir").rglob("*.xml") if it.is_file()]


def is_in_a_file(pattern: bytes) -> bool:
    return any(re.search(pattern, it.read_bytes()) for it in xml_files())


def is_well_nested(text: str) -> bool:
    """FreeSWITCH accepts much that an XML parser refuses, such as `<` in an attribute, so this checks only the tags."""
    opened: list[str] = []
    for closes, name, rest in re.findall(r"""<(/?)([\w:.-]+)((?:"[^"]*"|'[^']*'|[^<>"'])*>)?""", text):
        if not rest or (closes and opened[-1:] != [name]):
            return False
        if closes:
            opened.pop()
        elif not rest.endswith("/>"):
            opened.append(name)
    return not opened


def check_files() -> Iterator[str]:
    loaded = loaded_configuration()
    since, text = loaded.stat().st_mtime, loaded.read_text(errors="replace")
    text = re.sub(r"(?s)<!--.*?-->|<!\[CDATA\[.*?\]\]>", "", text)
    if not is_well_nested(text):
        yield "Correct the XML error that `fs_cli -x reloadxml` names, or FreeSWITCH will not start on any server."
    edited = [it for it in xml_files() if since < it.stat().st_mtime < time.time() - RELOAD_WITHIN_S]
    if edited:
        yield f"Run `fs_cli -x reloadxml`, because the next start would use {edited[0]} unchecked."
    for damaged in sorted(directory("db_dir").glob("*.damaged-*")):
        yield f"A damaged database was set aside, which may have cost calls or registrations. Delete {damaged}."
    for rules in [*Path("/etc/monit").glob("conf.d/freeswitch*"), *Path("/etc/monit").glob("conf-enabled/freeswitch*")]:
        yield f"Remove {rules} on each server, because a restart by monit hangs up the calls."


def check_drop_ins() -> Iterator[str]:
    """systemd reads drop-ins in the order of their names, and an empty value removes the commands before it."""
    command = ["systemctl", "show", "--property=DropInPaths", "--value", "freeswitch.service"]
    for path in map(Path, subprocess.run(command, capture_output=True, text=True, check=True).stdout.split()):
        text = path.read_text(errors="replace") if path.exists() else ""
        if path.name < OWN_DROP_IN and re.search(r"(?m)^\s*ExecStartPre[ \t]*=[ \t]*\S", text):
            yield f"Rename {path} to site-{path.name} on each server, or its ExecStartPre= commands do not run."
        if path.name > OWN_DROP_IN and (reset := re.search(r"(?m)^\s*(ExecStartPre|ExecStartPost)[ \t]*=[ \t]*$", text)):
            yield f"In {path} on each server, remove the empty {reset[1]}=, which also removes Holdfast's commands."


def untracked_calls(path: Path) -> set[tuple[str]]:
    query = """SELECT uuid FROM channels WHERE callstate = 'ACTIVE' AND name LIKE 'sofia/%'
        AND uuid NOT IN (SELECT uuid FROM recovery)"""
    with closing(sqlite3.connect(path.as_uri() + "?mode=ro", uri=True)) as database:
        return set(database.execute(query))


def check_tracking() -> Iterator[str]:
    """The files do not tell whether the running process has applied them."""
    path = directory("db_dir") / "core.db"
    if not path.exists():
        return
    become_owner(path.parent)
    if untracked := untracked_calls(path):
        time.sleep(TRACKED_WITHIN_S)
        if untracked & untracked_calls(path):
            yield "Some answered calls are not tracked. Apply the settings with `holdfast pbx restart --when-idle`."


def check_recordings(console: Console) -> Iterator[str]:
    """The notes' directory exists once the service has started with Holdfast's changes."""
    if not recordings.NOTES.exists():
        return
    unnoted, overdue = recordings.unnoted(console), recordings.overdue(console)
    if unnoted or overdue:
        time.sleep(TRACKED_WITHIN_S)
        if unnoted & recordings.unnoted(console):
            yield "Some recordings would end at a failover, because the unit `recordings` does not note them. Run `holdfast pbx restart recordings`."
        if paths := sorted(str(it.path()) for it in overdue & recordings.overdue(console)):
            yield f"Some restored calls are not being recorded. Check that FreeSWITCH can create {paths[0]!r}, and read its log."
    if any(it.is_assumed for it in recordings.read_all(recordings.RUNNING).values()):
        yield (
            "A failover would mask some recordings, or has done so, because the unit `recordings` was not running and may have missed a mask. "
            "This ends with their calls."
        )
    if any(recordings.COPIES.glob("*")):
        yield f"Some recordings could not be renamed at a failover, and may have been overwritten. Move their copies out of {recordings.COPIES}."


def main() -> None:
    try:
        console = Console()
    except OSError as error:
        sys.exit(f"cannot ask FreeSWITCH's mod_event_socket: {error}. docs/freeswitch.md lists the settings")
    try:
        settings = list(check_settings(console))
        for line in [*settings, *check_files(), *check_drop_ins(), *check_recordings(console), *([] if settings else check_tracking())]:
            print(line)
    except (OSError, ValueError, ParseError, sqlite3.Error, subprocess.CalledProcessError) as error:
        sys.exit(f"cannot read FreeSWITCH's settings or core.db: {error}")


if __name__ == "__main__":
    main()
