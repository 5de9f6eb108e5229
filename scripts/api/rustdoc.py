"""Reads rustdoc's JSON for several crates, and finds the public paths of their items outside `internal`."""

import json
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

Json = Any


@dataclass(frozen=True)
class Ref:
    """An item, by the crate that defines it and its id in that crate's file."""

    crate: str
    id: int


def variant(value: Json) -> tuple[str, Json]:
    """Splits one of rustdoc's tagged values into its tag and its content."""
    tag, content = (value, None) if isinstance(value, str) else next(iter(value.items()))
    return tag, content


class Crates:
    def __init__(self, directory: Path) -> None:
        self.files: dict[str, Json] = {
            file.stem: json.loads(file.read_text()) for file in sorted(directory.glob("*.json"))
        }
        self.definitions: dict[tuple[str, ...], Ref] = {
            (summary["kind"], *summary["path"]): Ref(crate, int(number))
            for crate, file in self.files.items()
            for number, summary in file["paths"].items()
            if summary["crate_id"] == 0
        }
        #: Every public path of each item. An item of another project has its paths under the re-exporting `use`.
        self.paths: dict[Ref, list[str]] = {}
        for crate, file in self.files.items():
            self.add(Ref(crate, file["root"]), crate, ())

    def item(self, ref: Ref) -> Json:
        return self.files[ref.crate]["index"].get(str(ref.id))

    def summary(self, ref: Ref) -> Json:
        return self.files[ref.crate]["paths"].get(str(ref.id))

    def children(self, ref: Ref, numbers: list[int | None]) -> Iterator[Json]:
        items = (self.item(Ref(ref.crate, number)) for number in numbers if number is not None)
        return (item for item in items if item)

    def members(self, ref: Ref, numbers: list[int | None]) -> Iterator[Json]:
        """Returns a type's fields, variants, `impl` blocks or methods, without the hidden ones.

        A hidden member is either internal or kept for an earlier release, whose record names it.
        """
        return (item for item in self.children(ref, numbers) if "#[doc(hidden)]" not in str(item["attrs"]))

    def definition(self, ref: Ref) -> Ref | None:
        """Follows a reference into the crate that defines the item. Returns None for an item of another project."""
        summary = self.summary(ref)
        if summary and summary["crate_id"] != 0:
            return self.definitions.get((summary["kind"], *summary["path"]))
        return ref if self.item(ref) else None

    def add(self, ref: Ref, path: str, parents: tuple[Ref, ...]) -> None:
        self.paths.setdefault(ref, []).append(path)
        self.add_members(ref, path, parents)

    def add_members(self, ref: Ref, path: str, parents: tuple[Ref, ...]) -> None:
        kind, module = variant(self.item(ref)["inner"])
        if kind != "module" or ref in parents:
            return
        for member in self.children(ref, module["items"]):
            own = Ref(ref.crate, member["id"])
            kind, content = variant(member["inner"])
            if kind != "use":
                if member["visibility"] == "public" and (kind, member["name"]) != ("module", "internal"):
                    self.add(own, f"{path}::{member['name']}", (*parents, ref))
                continue
            target = self.definition(Ref(ref.crate, content["id"])) if content["id"] is not None else None
            if not content["is_glob"]:
                self.add(target or own, f"{path}::{content['name']}", (*parents, ref))
            elif target:
                self.add_members(target, path, (*parents, ref))
