"""Computes the key of the files that a job depends on.

The key covers the names, contents and modes of the files in the working tree, committed or not. It does not cover the
commit or the checkout's path, so a verdict outlasts a commit and is valid in another checkout with the same files.
"""

import hashlib
import os
import re
import subprocess
from dataclasses import dataclass
from pathlib import Path

#: A property test that fails writes its seed into such a file, and tries that seed first in later runs. The second form
#: is for a test that has no `lib.rs` or `main.rs` above it.
SEED_FILE = re.compile(r"regressions/.*\.txt$|\.proptest-regressions$")


@dataclass(frozen=True)
class Sources:
    """All files, except those whose path begins with one of `without` and with none of `but_with`.

    A file that nobody has classified therefore counts for every job.
    """

    without: tuple[str, ...] = ()
    but_with: tuple[str, ...] = ()

    def has(self, path: str) -> bool:
        if SEED_FILE.search(path):
            # A failure must not void the verdicts of all other jobs. Only the unit tests read these files, and they
            # depend on everything.
            return not self.without
        return not path.startswith(self.without) or path.startswith(self.but_with)

    def including(self, *prefixes: str) -> "Sources":
        return Sources(self.without, (*self.but_with, *prefixes))


def list_files(root: Path) -> dict[str, tuple[int, int, int]]:
    """Returns each file that Git does not ignore, with its mode, size and time of modification."""
    command = ["git", "ls-files", "-z", "--cached", "--others", "--exclude-standard"]
    # A repository above an unpacked archive may ignore all of it. The key would then never change.
    environment = {**os.environ, "GIT_CEILING_DIRECTORIES": str(root.resolve().parent)}
    listing = subprocess.run(command, cwd=root, env=environment, stdout=subprocess.PIPE, check=True).stdout
    files = {}
    for path in sorted(os.fsdecode(listing).split("\0")[:-1]):
        try:
            status = (root / path).stat()
        except FileNotFoundError:
            # Git still lists a file whose deletion is not staged.
            continue
        # Git lists a repository inside the checkout as a directory.
        if not path.endswith("/"):
            files[path] = (status.st_mode, status.st_size, status.st_mtime_ns)
    return files


def is_backdated(path: Path) -> bool:
    status = path.stat()
    return status.st_ctime - status.st_mtime > 1


def touch_backdated_files(root: Path) -> None:
    """Makes cargo notice the files that `mv`, `cp -p` or `tar` have replaced.

    Such a file keeps an old time of modification, which is all that cargo compares. The verdict of the old program
    would then be saved under the key of the new sources.
    """
    files = [Path(path) for path in list_files(root)]
    # Moving a directory changes no time of the files in it.
    directories = {directory for file in files for directory in file.parents}
    moved = {directory for directory in directories if is_backdated(root / directory)}
    for file in files:
        if is_backdated(root / file) or moved.intersection(file.parents):
            os.utime(root / file)
    for directory in moved:
        os.utime(root / directory)


class Snapshot:
    """The working tree as it was when a call began."""

    def __init__(self, root: Path) -> None:
        self.root = root
        touch_backdated_files(root)
        self.files = list_files(root)
        self.digests = {path: hashlib.sha256((root / path).read_bytes()).digest() for path in self.files}
        self.keys: dict[Sources, str] = {}

    def key(self, sources: Sources) -> str:
        if sources not in self.keys:
            key = hashlib.sha256()
            for path, (mode, _, _) in self.files.items():
                if sources.has(path):
                    kind = b"x" if mode & 0o100 else b"-"
                    key.update(os.fsencode(path) + b"\0" + kind + self.digests[path])
            self.keys[sources] = key.hexdigest()
        return self.keys[sources]

    def changed_file(self, sources: Sources) -> str | None:
        """Returns one of these sources that has been added, removed or written since, even if the edit was undone."""
        differences = self.files.items() ^ list_files(self.root).items()
        changed = (path for path, _ in differences if sources.has(path) and not SEED_FILE.search(path))
        return min(changed, default=None)
