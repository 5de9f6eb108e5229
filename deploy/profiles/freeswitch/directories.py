"""Prints FreeSWITCH's directories."""

from collections.abc import Iterator
from pathlib import Path

from switch import DIRECTORIES, Console, directory


def directories(variables: dict[str, str]) -> Iterator[tuple[str, Path]]:
    for variable, (_, _, data_class) in DIRECTORIES.items():
        for path in sorted({directory(variable), Path(variables.get(variable, ""))}):
            if path.is_absolute() and path.is_dir() and not path.is_relative_to("/dev"):
                yield data_class, path


def main() -> None:
    try:
        console = Console()
    except OSError:
        # check.py reports this.
        console = None
    variables = console.variables() if console else {}
    for data_class, path in directories(variables):
        print(data_class, path)


if __name__ == "__main__":
    main()
