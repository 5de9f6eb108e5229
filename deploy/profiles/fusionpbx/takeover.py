"""Gives this server what FusionPBX keeps under the name of another. Usage: takeover.py switch|queues

FreeSWITCH's `switchname` cannot do that. FusionPBX's call pickup compares it with the host name, and takes every call for
one on another server if they differ.
"""

import os
import re
import socket
import sqlite3
import subprocess
import sys
import time
from contextlib import closing, suppress
from pathlib import Path

from switch import FUSIONPBX_SETTINGS, become_owner, directory, fusionpbx_settings

# FusionPBX's own services read their queues this often.
QUEUES_EVERY_S = 30
# FusionPBX refuses a call record of this size.
CALL_RECORD_BYTES_MAX = 3 << 20
# A message that was sent or has failed gets one of these states again when somebody resends it.
ADOPT_QUEUED = """
UPDATE v_email_queue SET hostname = :'host'
WHERE hostname = ANY (string_to_array(:'others', ' ')) AND email_status IN ('waiting', 'trying');
UPDATE v_fax_queue SET hostname = :'host'
WHERE hostname = ANY (string_to_array(:'others', ' '))
    AND (fax_status IN ('waiting', 'trying', 'busy') OR (fax_status = 'sent' AND fax_notify_date IS NULL));
"""


def note_this_host() -> list[str]:
    """Returns the other servers that have run this PBX. Further PBXs may share its database, and their rows stay theirs."""
    hosts = directory("db_dir") / "holdfast-hosts"
    hosts.mkdir(exist_ok=True)
    if not (hosts / socket.gethostname()).exists():
        (hosts / socket.gethostname()).touch()
    return sorted(path.name for path in hosts.iterdir() if path.name != socket.gethostname())


def adopt_rows(path: Path, others: list[str]) -> None:
    """FreeSWITCH expires only its own host's registrations, and clears only its own host's channels."""
    query = """SELECT tables.name, columns.name FROM sqlite_master AS tables, pragma_table_info(tables.name) AS columns
        WHERE tables.type = 'table' AND columns.name IN ('hostname', 'orig_hostname')"""
    marks = ", ".join("?" * len(others))
    with closing(sqlite3.connect(path)) as database:
        for table, column in database.execute(query).fetchall():
            statement = f'UPDATE OR REPLACE "{table}" SET {column} = ? WHERE {column} IN ({marks})'
            database.execute(statement, [socket.gethostname(), *others])
        database.commit()


def adopt_switch() -> None:
    others = note_this_host()
    for path in sorted(directory("db_dir").glob("*.db")) if others else []:
        try:
            adopt_rows(path, others)
        except sqlite3.Error as error:
            # One module's damaged file must not keep the registrations from this server.
            print(f"cannot give the rows of {path} to this server: {error}")


def adopt_queued() -> None:
    others = note_this_host()
    if not others:
        return
    settings = fusionpbx_settings()
    keys = {"PGHOST": "host", "PGPORT": "port", "PGDATABASE": "name", "PGUSER": "username", "PGPASSWORD": "password", "PGSSLMODE": "sslmode"}
    connection = {variable: value for variable, key in keys.items() if (value := settings.get(f"database.0.{key}"))}
    command = ["psql", "--no-psqlrc", "--no-password", "--quiet", "--set=ON_ERROR_STOP=1"]
    command += [f"--set=host={socket.gethostname()}", f"--set=others={' '.join(others)}"]
    environment = {"PATH": os.environ.get("PATH", os.defpath), "PGCONNECT_TIMEOUT": "10", **connection}
    ended = subprocess.run(command, input=ADOPT_QUEUED, env=environment, stderr=subprocess.PIPE, text=True, check=False)
    if ended.returncode != 0:
        reason = re.sub(r"\s+", " ", ended.stderr).strip()
        sys.exit(f"cannot take over the queued e-mails and faxes in the database of {FUSIONPBX_SETTINGS}: {reason}")


def requeue_call_records() -> None:
    """FusionPBX sets a call record aside if it finds the file still empty. A replicated file stays empty for longer."""
    queue = directory("log_dir") / "xml_cdr"
    for record in (queue / "failed/size").glob("*.cdr.xml"):
        # The operator may be deleting these files.
        with suppress(FileNotFoundError):
            if record.stat().st_size < CALL_RECORD_BYTES_MAX and record.read_bytes().rstrip().endswith(b"</cdr>"):
                record.rename(queue / record.name)


def follow_queues() -> None:
    while True:
        requeue_call_records()
        adopt_queued()
        time.sleep(QUEUES_EVERY_S)


if __name__ == "__main__":
    become_owner(directory("db_dir"))
    os.umask(0o007)
    {"switch": adopt_switch, "queues": follow_queues}[sys.argv[1]]()
