"""Carries the recordings of calls through a kill of FreeSWITCH, whatever dialplan or program has started them.

FreeSWITCH restores a call without its recordings, and overwrites the file if the dialplan starts one again. Therefore:

1. Each recording in progress has a note in the replicated directory `running`.
2. Before FreeSWITCH starts, each noted file is renamed to NAME.until-TIME.EXT, and its note moves to `interrupted`.
   An MP3 file to which the dialplan appends keeps its name, because it has no header that the kill has left incomplete.
3. When the call is back, its recording goes on under the original name. It opens an existing file only to append to it.
   If this unit starts an MP3 recording again, and not the dialplan, the file gets its name back and is appended to.
4. It stays masked or paused, and the keys that do so work again, because somebody may be reading out a card number.
   FreeSWITCH cannot be asked about a mask, so a recording whose events were missed counts as masked.
5. A file whose call has ended without a further recording gets its name back.

prepare.py applies rule 2. The others need this file to run as a unit, which is ready before the calls are back.
"""

import glob
import hashlib
import json
import os
import re
import shutil
import time
from collections.abc import Callable, Iterator
from contextlib import suppress
from pathlib import Path
from threading import Event, Thread
from typing import NamedTuple

from switch import Console, become_owner, directory, quote

NOTES = directory("db_dir") / "holdfast-recordings"
RUNNING, INTERRUPTED = NOTES / "running", NOTES / "interrupted"
# This has copies of the files that could not be renamed. check.py reports them.
COPIES = NOTES / "copies"
# For each action of `uuid_record` and of the applications `record_session_*`: the action that is in effect afterwards.
MUTES = {"mask": "mask", "pause": "pause", "unmask": "", "resume": ""}
MUTING_KEY = re.compile(r"(record_session_|uuid_record,\S+ )(mask|unmask|pause|resume)")
# A restored leg is in one of these states until its media and its partner are back.
WAITING_STATES = ("CS_NEW", "CS_INIT", "CS_RESET")
# recover.py restores calls for this long.
RECOVERY_S = 60
# This much of a restored call can be missing in its recording.
RESUME_EVERY_S = 0.02
MOST_ARE_BACK_S = 10
RETRY_AFTER_S = 1
CONNECT_EVERY_S = 0.1
# A starting FreeSWITCH takes calls a moment before this unit has connected. Nobody has masked a call that is this young.
YOUNG_S = 5


class Recording(NamedTuple):
    leg: str
    # The file's path, which may follow parameters in braces or brackets.
    target: str
    # The action of `uuid_record` that keeps the audio out of the file, if any.
    muted_by: str = ""
    # The arguments of the leg's `bind_digit_action` that mask or pause a recording, one in each line.
    keys: str = ""
    # True if `muted_by` is assumed, because events were missed.
    is_assumed: bool = False
    # True if the dialplan appends to the file, and so cannot overwrite it.
    appends: bool = False

    def path(self) -> Path:
        return Path(re.sub(r"^(\{.*?\}|\[.*?\])+", "", self.target))

    def is_one_local_file(self) -> bool:
        """FreeSWITCH also records to URLs, and to two files if the name has no extension."""
        return self.path().is_absolute() and bool(self.path().suffix)


def note_of(target: str) -> Path:
    return RUNNING / hashlib.sha256(os.fsencode(target)).hexdigest()


def read(note: Path) -> Recording | None:
    """Returns None for a note that is missing, or that a power failure has left incomplete."""
    try:
        return Recording(*json.loads(note.read_bytes()))
    except (FileNotFoundError, ValueError, TypeError):
        return None


def write(recording: Recording) -> None:
    if recording.is_one_local_file():
        fresh = NOTES / "new"
        fresh.write_text(json.dumps(recording))
        fresh.replace(note_of(recording.target))


def read_all(notes: Path) -> dict[Path, Recording]:
    """Raises an I/O error, which `glob` hides in newer versions of Python."""
    try:
        found = list(notes.iterdir())
    except FileNotFoundError:
        return {}
    return {note: recording for note in found if (recording := read(note))}


def targets_of(console: Console, leg: str) -> list[str]:
    return re.findall(r"(?s)<function>session_record</function>\s*<target>(.*?)</target>", console.ask(f"uuid_buglist {quote(leg)}"))


def in_progress(console: Console) -> Iterator[Recording]:
    for leg in (row["uuid"] for row in console.channels()):
        yield from filter(Recording.is_one_local_file, (Recording(leg, target) for target in targets_of(console, leg)))


def unnoted(console: Console) -> set[Recording]:
    return {it for it in in_progress(console) if not note_of(it.target).exists()}


def overdue(console: Console) -> set[Recording]:
    """Returns the interrupted recordings whose calls are back."""
    legs = {row["uuid"] for row in console.channels() if row["state"] not in WAITING_STATES}
    before = time.time() - MOST_ARE_BACK_S
    with suppress(FileNotFoundError):
        return {it for note, it in read_all(INTERRUPTED).items() if it.leg in legs and note.stat().st_ctime < before}
    return set()


def change_notes(leg: str, change: Callable[[Recording], Recording]) -> None:
    for recording in read_all(RUNNING).values():
        if recording.leg == leg:
            write(change(recording))


def with_history(found: Recording) -> Recording:
    """Adds what is noted about a recording that has been transferred to this leg, or was interrupted on it."""
    note = note_of(found.target)
    interrupted = read(INTERRUPTED / note.name)
    known = read(note) or (interrupted if interrupted and interrupted.leg == found.leg else found)
    return known._replace(leg=found.leg, keys=known.keys if known.leg == found.leg else "")


def with_keys(recording: Recording, keys: str) -> Recording:
    return recording._replace(keys="".join(f"{key}\n" for key in dict.fromkeys((recording.keys + keys).split("\n")[:-1])))


def with_mute(recording: Recording, muted_by: str) -> Recording:
    """An assumed mask stays assumed when this unit applies it."""
    return recording if muted_by == recording.muted_by else recording._replace(muted_by=muted_by, is_assumed=False)


def can_append(target: str) -> bool:
    """A target with parameters does not count, because they override the channel's variable."""
    return target.startswith("/") and target.endswith(".mp3")


def appends(event: dict[str, str], target: str) -> bool:
    is_set = any(name.lower() == "variable_record_append" and value == "true" for name, value in event.items())
    return is_set and can_append(target)


def hear(event: dict[str, str], keys: dict[str, str]) -> None:
    """Applies rule 1 to one event. `keys` has those of each leg, because a dialplan binds them before it records."""
    name, leg = event["Event-Name"], event.get("Unique-ID", "")
    if name == "CHANNEL_DESTROY":
        keys.pop(leg, None)
    elif name in ("MEDIA_BUG_START", "MEDIA_BUG_STOP"):
        target = event["Media-Bug-Target"]
        # A transfer starts the recording on the new leg, with its mask, and then stops it on the old one.
        if name == "MEDIA_BUG_START":
            # What is noted goes first, because the variable of a resumed recording is this unit's and not the dialplan's.
            started = with_history(Recording(leg, target, appends=appends(event, target)))
            write(with_keys(started, keys.get(leg, "")))
        elif (known := read(note_of(target))) and known.leg == leg:
            note_of(target).unlink()
    elif event.get("Application") == "bind_digit_action":
        key = event.get("Application-Data", "")
        # FreeSWITCH would expand a variable a second time.
        if MUTING_KEY.search(key) and not re.search(r"\$\{|[\r\n]", key):
            keys[leg] = f"{keys.get(leg, '')}{key}\n"
            change_notes(leg, lambda it: with_keys(it, keys[leg]))
    else:
        action = event.get("Application", "").rpartition("_")[2]
        if name == "API":
            leg, action, *_ = *event.get("API-Command-Argument", "").split(), "", ""
        if action.lower() in MUTES:
            change_notes(leg, lambda it: with_mute(it, MUTES[action.lower()]))


def catch_up(console: Console) -> None:
    """Applies rules 1 and 4 to what has happened before the subscription."""
    old = {row["uuid"] for row in console.channels() if int(row["created_epoch"]) < time.time() - YOUNG_S}
    current = {note_of(it.target): with_history(it) for it in in_progress(console)}
    for note in set(RUNNING.iterdir()) - set(current):
        note.unlink()
    for recording in current.values():
        write(recording._replace(muted_by="mask", is_assumed=True) if recording.leg in old else recording)


def follow() -> None:
    """Keeps the notes up to date until the connection or a write fails."""
    wanted = [("Media-Bug-Function", "session_record"), ("API-Command", "uuid_record"), ("Event-Name", "CHANNEL_DESTROY")]
    wanted += [("Application", name) for name in ("bind_digit_action", *(f"record_session_{it}" for it in MUTES))]
    names = ["MEDIA_BUG_START", "MEDIA_BUG_STOP", "API", "CHANNEL_EXECUTE", "CHANNEL_DESTROY"]
    events = Console().subscribe(names, wanted)
    RUNNING.mkdir(parents=True, exist_ok=True)
    catch_up(Console())
    keys: dict[str, str] = {}
    has_ended = Event()
    Thread(target=resume_all, args=[has_ended], daemon=True).start()
    try:
        for event in events:
            hear(event, keys)
    finally:
        has_ended.set()


def set_aside() -> None:
    """Applies rule 2. The note moves last, so the next start repeats an interrupted attempt."""
    for notes in (RUNNING, INTERRUPTED):
        notes.mkdir(parents=True, exist_ok=True)
    # An interrupted recording may have got its name back just before the kill.
    for note, recording in (read_all(INTERRUPTED) | read_all(RUNNING)).items():
        path, now = recording.path(), time.time_ns() // 1_000_000
        try:
            if not recording.appends:
                move(path, path.with_suffix(f".until-{now}{path.suffix}"))
        except OSError as error:
            print(f"cannot rename the recording {str(path)!r}, so it is copied to {COPIES}: {error.strerror}")
            keep_copy(path, COPIES / f"{path.stem[:50]}.until-{now}{path.suffix}")
        note.replace(INTERRUPTED / note.name)


def keep_copy(source: Path, copy: Path) -> None:
    """A failure does not end the start, because the other recordings still have to be set aside."""
    try:
        COPIES.mkdir(exist_ok=True)
        shutil.copyfile(source, copy)
    except OSError as error:
        # The file shows the failure to check.py.
        with suppress(OSError):
            copy.with_name(f"{copy.name}.incomplete").touch()
        print(f"cannot copy the recording {str(source)!r}: {error.strerror}")


def move(source: Path, destination: Path) -> None:
    if source.is_file() and not destination.exists():
        source.rename(destination)


def restore_controls(console: Console, recording: Recording) -> bool:
    """Applies rule 4. Returns false if the recording has not quite begun."""
    leg, target, muted_by, keys, *_ = recording
    if muted_by and not console.ask(f"uuid_record {quote(leg)} {muted_by} {quote(target)}").startswith("+OK"):
        return False
    for key in keys.split("\n")[:-1]:
        console.exchange(f"sendmsg {leg}\ncall-command: execute\nexecute-app-name: bind_digit_action\nexecute-app-arg: {key}")
    return True


def resume(console: Console, recording: Recording, due: dict[Recording, float]) -> bool:
    """Applies rule 3, and returns true once that is done. `due` has the time of each recording's next request."""
    answer = console.ask(f"eval uuid:{recording.leg} ${{Channel-State}} ${{variable_execute_on_pre_bridge}}")
    state, _, on_bridge = answer.partition(" ")
    if not state.startswith("CS_") or state in WAITING_STATES:
        return False
    # The new note shows that FreeSWITCH records to the file, and carries the mask through the next kill.
    noted = read(note_of(recording.target))
    if noted is not None:
        return noted.leg == recording.leg and restore_controls(console, recording)
    if recording.path().exists() and not can_append(recording.target):
        return False
    # The dialplan goes first, because two starts at once would both write to the file.
    runs_dialplan, now = state == "CS_EXECUTE" or bool(on_bridge), time.monotonic()
    if now >= due.setdefault(recording, now + (RETRY_AFTER_S if runs_dialplan else 0)):
        due[recording] = now + RETRY_AFTER_S
        # FreeSWITCH restores a call without the variables that were set after its answer.
        if can_append(recording.target):
            if not console.ask(f"uuid_setvar {quote(recording.leg)} record_append true").startswith("+OK"):
                return False
            give_name_back(recording.path())
        # In the background, so that no call waits for the files of the others.
        console.exchange(f"bgapi uuid_record {quote(recording.leg)} start {quote(recording.target)}")
    return False


def give_name_back(path: Path) -> None:
    """Applies rules 3 and 5 to the latest part."""
    parts = path.parent.glob(f"{glob.escape(path.stem)}.until-*{glob.escape(path.suffix)}")
    # The part stays under its other name if this fails.
    with suppress(OSError):
        move(max(parts, default=path), path)


def resume_all(has_ended: Event) -> None:
    """Applies rules 3 to 5, and repeats whatever fails. check.py reports a call that waits for its recording."""
    began, console = time.monotonic(), None
    due: dict[Recording, float] = {}
    waiting = None
    while waiting != {} and not has_ended.is_set():
        elapsed = time.monotonic() - began
        try:
            console, waiting = console or Console(), waiting or read_all(INTERRUPTED)
            for note, recording in list(waiting.items()):
                if not resume(console, recording, due):
                    if elapsed < RECOVERY_S or console.ask(f"uuid_exists {recording.leg}") != "false":
                        continue
                    give_name_back(recording.path())
                note.unlink(missing_ok=True)
                del waiting[note]
        except (OSError, ValueError):
            # A late answer would be taken for that of the next request.
            console = None
        has_ended.wait(RESUME_EVERY_S if elapsed < MOST_ARE_BACK_S else RETRY_AFTER_S)


def main() -> None:
    become_owner(directory("db_dir"))
    os.umask(0o007)
    while True:
        # FreeSWITCH may be down. Otherwise check.py reports a recording without a note.
        with suppress(OSError, ValueError):
            follow()
        time.sleep(CONNECT_EVERY_S)


if __name__ == "__main__":
    main()
