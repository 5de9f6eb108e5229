"""The test programs that scripts/build-tests.sh has built, and the lists in tests/ that name their tests."""

import subprocess
from dataclasses import dataclass
from pathlib import Path


class UsageError(Exception):
    """A variable or a list is wrong. The message says what to do."""


@dataclass(frozen=True)
class Program:
    #: The package's directory name, the kind of target and its name, such as `storage: test all`.
    title: str
    directory: Path
    path: str

    def tests(self, *arguments: str) -> list[str]:
        """Returns the names of the tests that these arguments select."""
        command = [self.path, "--list", *arguments]
        lines = subprocess.run(command, stdout=subprocess.PIPE, text=True, check=True).stdout.splitlines()
        return [line.removesuffix(": test") for line in lines if line.endswith(": test")]

    def tests_not_ignored(self, pattern: str = "") -> list[str]:
        ignored = set(self.tests("--ignored", pattern))
        return [name for name in self.tests(pattern) if name not in ignored]


def read_programs(file: Path) -> list[Program]:
    rows = (line.split("\t") for line in file.read_text().splitlines())
    return [Program(title, Path(directory), path) for title, directory, path in rows]


def by_title(programs: list[Program]) -> dict[str, Program]:
    titles: dict[str, Program] = {}
    for program in programs:
        other = titles.setdefault(program.title, program)
        if other != program:
            raise UsageError(
                f"{other.directory} and {program.directory} both have a program '{program.title}'; rename one of them"
            )
    return titles


def require_built_in(target: Path, programs: list[Program]) -> None:
    """The scripts take the product's programs from fixed directories, which would otherwise hold those of an older build."""
    for program in programs:
        if not Path(program.path).resolve().is_relative_to((target / "debug").resolve()):
            raise UsageError(
                f"cargo has built {program.path} outside {target}/debug; "
                "remove build.target and build.build-dir from cargo's configuration and variables"
            )


def read_list(file: Path, known: list[str]) -> list[str]:
    """Returns the tests that a list names, in its order. An entry that ends in `::` stands for a whole module."""
    names = []
    for number, line in enumerate(file.read_text().splitlines(), start=1):
        entry = line.partition("#")[0].strip()
        if not entry:
            continue
        matching = [name for name in known if name == entry or (entry.endswith("::") and name.startswith(entry))]
        if not matching:
            raise UsageError(f"{file}:{number}: there is no cluster test named {entry}; correct or remove that line")
        names += matching
    return list(dict.fromkeys(names))
