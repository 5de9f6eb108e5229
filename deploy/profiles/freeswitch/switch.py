"""Talks to the FreeSWITCH on this server. Usage: switch.py calls"""

import json
import os
import pwd
import re
import socket
import sys
from collections.abc import Iterator
from pathlib import Path

# For each of FreeSWITCH's variables: its command-line option, the packages' directory and Holdfast's class.
DIRECTORIES = {
    "conf_dir": ("-conf", "/etc/freeswitch", "default"),
    "certs_dir": ("-certs", "/etc/freeswitch/tls", "default"),
    "db_dir": ("-db", "/var/lib/freeswitch/db", "database"),
    "log_dir": ("-log", "/var/log/freeswitch", "default"),
    "recordings_dir": ("-recordings", "/var/lib/freeswitch/recordings", "recordings"),
    "storage_dir": ("-storage", "/var/lib/freeswitch/storage", "default"),
    "script_dir": ("-scripts", "/usr/share/freeswitch/scripts", "default"),
    "sounds_dir": ("-sounds", "/usr/share/freeswitch/sounds", "default"),
}
FUSIONPBX_SETTINGS = Path("/etc/fusionpbx/config.conf")
ENTITIES = {"amp": "&", "apos": "'", "gt": ">", "lt": "<", "quot": '"'}


def directory(variable: str) -> Path:
    """Returns the directory with which the service starts FreeSWITCH."""
    option, default, _ = DIRECTORIES[variable]
    defaults = Path("/etc/default/freeswitch")
    text = defaults.read_text(errors="replace") if defaults.exists() else ""
    given = re.findall(rf"""(?m)^\s*DAEMON_OPTS=(?:.*["'\s])?{option}\s+(?:\\?(["'])(.+?)\\?\1|([^"'\s]+))""", text)
    return Path("".join(given[-1][1:]) if given else default)


def loaded_configuration() -> Path:
    """Returns the file that FreeSWITCH writes when it reads its XML files. Variables are expanded in it."""
    return directory("log_dir") / "freeswitch.xml.fsxml"


def fusionpbx_settings() -> dict[str, str]:
    """Returns nothing on a server without FusionPBX."""
    text = FUSIONPBX_SETTINGS.read_text(errors="replace") if FUSIONPBX_SETTINGS.exists() else ""
    # PHP reads this file, and takes a semicolon outside quotes for the start of a comment.
    lines = re.findall(r"""(?m)^[ \t]*([\w.]+)[ \t]*=[ \t]*(["']?)(.*?)\2[ \t]*(?:;.*)?$""", text)
    return {key: value for key, _, value in lines}


def become_owner(path: Path) -> None:
    """Gives up root, because SQLite creates files next to a database, and FreeSWITCH must be able to write them."""
    owner = path.stat()
    if os.getuid() != owner.st_uid:
        os.initgroups(pwd.getpwuid(owner.st_uid).pw_name, owner.st_gid)
        os.setgid(owner.st_gid)
        os.setuid(owner.st_uid)


def unescape(value: str) -> str:
    """Decodes an attribute as FreeSWITCH does. It leaves any other `&` alone, also in an entity of HTML such as `&copy`."""

    def decode(found: re.Match[str]) -> str:
        if found[1]:
            return ENTITIES[found[1]]
        code = int(found[2]) if found[2] else int(found[3], 16)
        return chr(code) if 0 < code <= sys.maxunicode else found[0]

    return re.sub(rf"&(?:({'|'.join(ENTITIES)})|#([0-9]+)|#x([0-9a-fA-F]+));", decode, value)


def console_settings() -> dict[str, str]:
    """Reads the settings of mod_event_socket. This runs every second, so it does not parse the whole file."""
    text = re.sub(r"(?s)<!--.*?-->", "", os.fsdecode(loaded_configuration().read_bytes()))
    section = re.search(r"""(?s)name=["']event_socket\.conf["'].*?</configuration>""", text)
    settings = {}
    for tag in re.split(r"<param\b", section[0] if section else "")[1:]:
        found = {key: unescape(value) for key, _, value in re.findall(r"""(\w+)\s*=\s*(["'])(.*?)\2""", tag)}
        settings[found.get("name", "")] = found.get("value", "")
    return settings


def quote(text: str) -> str:
    """Makes the text one argument of a command. A recording's name may contain whatever a caller has sent."""
    escapes = {"\\": "\\\\", "'": "\\'", " ": "\\s", "\n": "\\n", "\r": "\\r", "\t": "\\t"}
    return "".join(escapes.get(character, character) for character in text)


class Console:
    """A connection to mod_event_socket. Unlike fs_cli, it shows no password in the list of processes."""

    def __init__(self) -> None:
        settings = console_settings()
        address = settings.get("listen-ip", "127.0.0.1")
        address = {"0.0.0.0": "127.0.0.1", "::": "127.0.0.1"}.get(address, address)
        self.socket = socket.create_connection((address, int(settings.get("listen-port", 8021))), 5)
        self.stream = self.socket.makefile("rwb")
        self.receive()
        headers, _ = self.exchange("auth " + settings.get("password", "ClueCon"))
        if not headers.get("Reply-Text", "").startswith("+OK"):
            raise ConnectionError("it refuses this address, or the password in event_socket.conf")

    def receive(self) -> tuple[dict[str, str], str]:
        headers = {}
        while line := self.stream.readline().decode(errors="replace").strip():
            name, _, value = line.partition(": ")
            headers[name] = value
        if not headers:
            raise ConnectionError("it has closed the connection")
        return headers, os.fsdecode(self.stream.read(int(headers.get("Content-Length", 0))))

    def exchange(self, request: str) -> tuple[dict[str, str], str]:
        self.stream.write(os.fsencode(request) + b"\n\n")
        self.stream.flush()
        return self.receive()

    def ask(self, command: str) -> str:
        return self.exchange("api " + command)[1].strip()

    def variables(self) -> dict[str, str]:
        return dict(line.partition("=")[::2] for line in self.ask("global_getvar").split("\n"))

    def channels(self) -> list[dict[str, str]]:
        return list(json.loads(self.ask("show channels as json")).get("rows", []))

    def subscribe(self, names: list[str], wanted: list[tuple[str, str]]) -> Iterator[dict[str, str]]:
        """Returns the events of these names that have one of the `wanted` headers. The console serves nothing else afterwards."""
        # The plain format does not escape the `%` in a name such as `%2B49.wav`, so its values cannot be decoded.
        for request in [*(f"filter {name} {value}" for name, value in wanted), f"event json {' '.join(names)}"]:
            if not self.exchange(request)[0].get("Reply-Text", "").startswith("+OK"):
                raise ConnectionError(f"it refuses `{request}`")
        self.socket.settimeout(None)
        return self.events()

    def events(self) -> Iterator[dict[str, str]]:
        while True:
            headers, body = self.receive()
            if headers.get("Content-Type") == "text/event-json":
                yield json.loads(body)


def print_calls() -> None:
    answer = Console().ask("show calls count")
    count = re.match(r"\d+", answer)
    if not count:
        sys.exit(f"FreeSWITCH answers {answer!r}")
    print(count[0])


if __name__ == "__main__":
    try:
        {"calls": print_calls}[sys.argv[1]]()
    except OSError as error:
        sys.exit(f"cannot ask FreeSWITCH's mod_event_socket: {error}")
