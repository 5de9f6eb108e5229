"""Prints FreeSWITCH's directories, and the certificates, scripts, included files and data sources that its settings name."""

import glob
import os
import re
from collections.abc import Iterator
from pathlib import Path

from switch import DIRECTORIES, Console, directory, loaded_configuration, unescape

SCRIPT_SUFFIXES = (".js", ".lua", ".php", ".pl", ".py", ".sh")
# The files that FreeSWITCH looks for in a directory of certificates.
CERTIFICATES = (
    *("agent.pem", "cafile.pem", "ca-bundle.crt", "tls.pem"),
    *(f"{name}.{suffix}" for name in ("dtls-srtp", "wss") for suffix in ("crt", "key", "pem")),
)
# A data source goes through ODBC unless it names another driver of FreeSWITCH's.
ODBC_SOURCE = re.compile(r"odbc://|[^:/]+:(?!//)")
# These are control characters and bytes that are not UTF-8. `isprintable` would also refuse the spaces of Japanese and Persian.
UNPRINTABLE = re.compile(r"[\x00-\x1f\x7f-\x9f\ud800-\udfff]")


def directories(variables: dict[str, str]) -> Iterator[tuple[str, Path]]:
    for variable, (_, _, data_class) in DIRECTORIES.items():
        for path in sorted({directory(variable), Path(variables.get(variable, ""))}):
            if path.is_absolute() and path.is_dir() and not path.is_relative_to("/dev"):
                yield data_class, path


def tags(text: str) -> Iterator[dict[str, str]]:
    """Returns the attributes of each tag. FreeSWITCH accepts much that an XML parser refuses."""
    for tag in re.findall(r"""<\w(?:"[^"]*"|'[^']*'|[^<>"'])*>""", re.sub(r"(?s)<!--.*?-->", "", text)):
        yield {key: unescape(value) for key, _, value in re.findall(r"""([\w-]+)\s*=\s*(["'])(.*?)\2""", tag)}


def is_script_or_certificate(path: str) -> bool:
    """Any other file that the settings name may differ between the servers on purpose."""
    if not os.path.isfile(path):
        return False
    with open(path, "rb") as file:
        return path.endswith(SCRIPT_SUFFIXES) or os.access(path, os.X_OK) or b"-----BEGIN " in file.read(16384)


def named_files(tag: dict[str, str]) -> Iterator[str]:
    name, value = tag.get("name", ""), tag.get("value", "")
    if name == "tls-cert-dir":
        yield from (os.path.join(value, file) for file in CERTIFICATES)
    if name.endswith("dsn") and ODBC_SOURCE.match(value):
        yield "/etc/odbc.ini"
    # A path is a whole value, or a word in a command, which has quotes if it contains a space.
    for text in tag.values():
        words = re.findall(r"""(?<![\w/.])/[^\s=,(){}"'|&<>;:]+""", text)
        quoted = [path for _, path in re.findall(r"""(["'])(/.*?)\1""", text)]
        yield from filter(is_script_or_certificate, {text, *words, *quoted})


def includes(text: str) -> Iterator[str]:
    """FreeSWITCH's preprocessor obeys both forms, also inside a comment."""
    for pattern in re.findall(r"""(?i)(?:<X-PRE-PROCESS\s+cmd="include"\s+data=|<!--#include\s+)"(/[^"]*)""", text):
        yield from glob.glob(pattern)


def settings(console: Console | None) -> Iterator[str]:
    """The loaded file has the variables' values, and the others have the includes. FusionPBX has its profiles elsewhere."""
    for path in [loaded_configuration(), *directory("conf_dir").rglob("*.xml")]:
        if path.is_file():
            yield path.read_text(errors="replace")
    if console:
        yield console.ask("xml_locate configuration configuration name sofia.conf")


def main() -> None:
    try:
        console = Console()
    except OSError:
        # check.py reports this.
        console = None
    variables = console.variables() if console else {}
    for data_class, path in directories(variables):
        print(data_class, path)

    # A site lowers the requirements in this file for old phones.
    files = {"/etc/ssl/openssl.cnf"}
    for text in settings(console):
        files.update(includes(text))
        files.update(file for tag in tags(text) for file in named_files(tag))
    # These may be links to files elsewhere, or copies of certbot's.
    files.update(str(path) for path in directory("conf_dir").rglob("*.xml") if path.is_symlink())
    for certificates in (str(directory("certs_dir")), variables.get("certs_dir", "")):
        files.update(os.path.join(certificates, file) for file in CERTIFICATES)
    for file in sorted(files):
        if file.startswith("/") and not UNPRINTABLE.search(file) and os.path.exists(file):
            print("file", file)


if __name__ == "__main__":
    main()
