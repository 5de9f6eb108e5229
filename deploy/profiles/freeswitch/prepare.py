"""Sets interrupted recordings, and damaged databases of calls and registrations, aside before FreeSWITCH starts.

FreeSWITCH writes some transactions without a journal, and never repairs the file. It would then track no further call.
Rows that can still be read go into the new file. check.py reports the old one until somebody deletes it.
"""

import os
import shutil
import sqlite3
import time
from contextlib import closing, suppress
from pathlib import Path

import recordings
from switch import become_owner, directory

SALVAGED_TABLES = ("recovery", "registrations", "sip_registrations")


def is_damaged(path: Path) -> bool:
    """Opening the file for writing lets SQLite roll back its journal first."""
    try:
        with closing(sqlite3.connect(path)) as database:
            return database.execute("PRAGMA integrity_check(1)").fetchall() != [("ok",)]
    except sqlite3.OperationalError:
        # A lock, a full disk or an I/O error says nothing about the contents.
        raise
    except (sqlite3.DatabaseError, UnicodeDecodeError):
        return True


def salvage(damaged: Path, fresh: Path) -> None:
    with closing(sqlite3.connect(damaged)) as source, closing(sqlite3.connect(fresh)) as target:
        source.text_factory = lambda text: text.decode(errors="replace")
        for table in SALVAGED_TABLES:
            with suppress(sqlite3.DatabaseError, UnicodeDecodeError):
                # With this, SQLite also reads a file that is shorter than its header says.
                source.execute("PRAGMA writable_schema=ON")
                for (definition,) in source.execute("SELECT sql FROM sqlite_master WHERE name = ?", [table]):
                    target.execute(definition)
                    for row in source.execute(f"SELECT * FROM {table} NOT INDEXED"):
                        target.execute(f"INSERT INTO {table} VALUES ({', '.join('?' * len(row))})", row)
        target.commit()


def set_aside(path: Path) -> None:
    """The damaged file stays in place until the last step, so the next start repeats an interrupted attempt."""
    aside, fresh = Path(f"{path}.damaged-{time.time_ns()}"), Path(f"{path}.new")
    shutil.copy(path, aside)
    fresh.unlink(missing_ok=True)
    salvage(path, fresh)
    shutil.copymode(path, fresh)
    for suffix in ("-journal", "-wal", "-shm"):
        Path(f"{path}{suffix}").unlink(missing_ok=True)
    fresh.replace(path)
    print(f"{path} was damaged, and is kept as {aside.name}")


def main() -> None:
    databases = directory("db_dir")
    if not databases.exists():
        return
    become_owner(databases)
    os.umask(0o007)
    try:
        recordings.set_aside()
    finally:
        for path in [*databases.glob("core.db"), *databases.glob("sofia_reg_*.db")]:
            if is_damaged(path):
                set_aside(path)


if __name__ == "__main__":
    main()
