"""Prints Rust code that compiles only while a release's public items keep their paths and signatures.

Usage: record.py DIRECTORY_WITH_RUSTDOC_JSON COMMIT DIRECTORY_OF_RECORDS

The code names each path, calls each function, reads each field, matches each variant and implements each trait. It
allows what the compatibility promise allows: moving an item behind a re-export, and adding fields and variants.
Each line is a check of its own, and is left out if the record of another release has it.
"""

import re
import sys
from collections.abc import Callable, Iterator
from dataclasses import replace
from functools import partial
from pathlib import Path

from rustdoc import Crates, Json, Ref, variant
from syntax import Generics, Syntax, Unnameable, angled

#: Produces one line of code, or raises `Unnameable`.
Check = Callable[[], str]

#: The implementations of other projects' traits that are checked. Those of our own traits always are.
TRAITS = {
    "AsRef", "Clone", "Copy", "Debug", "Default", "Deref", "Deserialize", "Display", "Eq", "Error", "From", "FromStr",
    "Hash", "Iterator", "Message", "Ord", "Parser", "PartialEq", "PartialOrd", "Send", "Serialize", "Sync", "TryFrom",
}
KEYWORDS = {"type", "match", "move", "ref", "loop", "final", "gen"}


def identifier(name: str) -> str:
    return f"r#{name}" if name in KEYWORDS else name


def signature(syntax: Syntax, function: Json, name: str, generics: Generics, is_method: bool = False) -> str:
    """Declares a function like this one. Unless `is_method` is set, its receiver becomes an ordinary argument."""
    inputs, output = function["sig"]["inputs"], function["sig"]["output"]
    arguments = [f"a{number}: {syntax.type(given)}" for number, (_, given) in enumerate(inputs)]
    if inputs and inputs[0][0] == "self":
        kind, receiver = variant(inputs[0][1])
        if is_method:
            arguments[0] = arguments[0].replace("a0", "self", 1)
        elif kind == "borrowed_ref" and receiver["lifetime"] is None and output:
            generics.lifetimes.append("'this")
            arguments[0] = arguments[0].replace("&", "&'this ", 1)
            syntax = replace(syntax, elided="'this")
    qualifiers = "".join(f"{word} " for word in ("const", "async", "unsafe") if function["header"][f"is_{word}"])
    returns = f" -> {syntax.type(output)}" if output else ""
    return f"{qualifiers}fn {name}{generics.declaration()}({', '.join(arguments)}){returns}{generics.where()}"


def call(syntax: Syntax, function: Json, callee: str, argument: str) -> str:
    explicit = angled(syntax.generics(function["generics"]).type_names())
    arguments = ", ".join(argument.format(number) for number in range(len(function["sig"]["inputs"])))
    return f"{callee}{explicit and '::'}{explicit}({arguments}){'.await' * function['header']['is_async']}"


def caller(syntax: Syntax, function: Json, callee: str, outer: list[Json], self_bound: str = "") -> str:
    generics = syntax.generics(*outer, function["generics"])
    generics.types += [self_bound] * bool(self_bound)
    return f"{signature(syntax, function, 'f', generics)} {{ {call(syntax, function, callee, 'a{}')} }}"


def field(syntax: Syntax, owner: Json, pattern: str, member: Json) -> str:
    """Borrows one field of a struct or a variant, as exactly its type."""
    generics = syntax.generics(owner["generics"])
    declared = f"fn f{generics.declaration()}(it: {syntax.self_type}){generics.where()}"
    wanted = syntax.type(member["inner"]["struct_field"])
    found = f"{pattern} {{ {identifier(member['name'])}: field, .. }}"
    return f"{declared} {{ if let {found} = &it {{ let _: [&{wanted}; 1] = [field]; }} }}"


def fields(crates: Crates, ref: Ref, shape: Json) -> Iterator[Json]:
    kind, content = variant(shape)
    return crates.members(ref, content if kind == "tuple" else content["fields"] if content else [])


def method(syntax: Syntax, block: Json, member: Json) -> str:
    syntax = replace(syntax, self_type=syntax.type(block["for"]))
    kind, content = variant(member["inner"])
    path = f"<{syntax.self_type}>::{identifier(member['name'])}"
    if kind == "function":
        return caller(syntax, content, path, [block["generics"]])
    generics = syntax.generics(block["generics"])
    return f"fn f{generics.declaration()}(){generics.where()} {{ let _: {syntax.type(content['type'])} = {path}; }}"


def implements(syntax: Syntax, owner: str, blocks: list[Json]) -> str:
    """The compiler checks a bound that has no generic parameter where it is declared."""
    return f"fn f() where {owner}: {' + '.join(sorted(syntax.path(block['trait']) for block in blocks))} {{}}"


def type_checks(syntax: Syntax, ref: Ref, kind: str, content: Json) -> Iterator[Check]:
    crates, path = syntax.crates, syntax.name(ref.id)
    syntax = replace(syntax, self_type=path + syntax.generics(content["generics"]).arguments())
    if kind == "struct":
        yield from (partial(field, syntax, content, path, member) for member in fields(crates, ref, content["kind"]))
    for case in crates.members(ref, content.get("variants", [])):
        pattern, shape = f"{path}::{case['name']}", case["inner"]["variant"]["kind"]
        yield partial(str, f"use {pattern} as _;")
        yield from (partial(field, syntax, content, pattern, member) for member in fields(crates, ref, shape))
    traits = []
    for item in crates.members(ref, content["impls"]):
        block = item["inner"]["impl"]
        if not block["trait"]:
            yield from (partial(method, syntax, block, member) for member in crates.members(ref, block["items"]))
        elif not (block["blanket_impl"] or block["is_negative"] or block["generics"]["params"]):
            trait = block["trait"]
            is_wanted = trait["path"].split("::")[-1] in TRAITS or crates.definition(Ref(ref.crate, trait["id"]))
            is_plain = "lifetime" not in str(trait["args"]) and "'Self'" not in str(trait["args"])
            if is_wanted and is_plain and block["for"].get("resolved_path", {}).get("id") == ref.id:
                traits.append(block)
    if traits and not content["generics"]["params"]:
        yield partial(implements, syntax, path, traits)


def implementor(syntax: Syntax, ref: Ref, trait: Json) -> str:
    """Implements only the required members, so a new one without a default is noticed."""
    generics = syntax.generics(trait["generics"])
    path, members = syntax.name(ref.id) + generics.arguments(), []
    for member in syntax.crates.children(ref, trait["items"]):
        name, (kind, content) = identifier(member["name"]), variant(member["inner"])
        inner = f"<Inner as {path}>::{name}"
        if kind == "assoc_type":
            members.append(f"type {name} = {inner};")
        elif kind == "assoc_const":
            members.append(f"const {name}: {syntax.type(content['type'])} = {inner};")
        elif not content["has_body"]:
            declared = signature(syntax, content, name, syntax.generics(content["generics"]), is_method=True)
            is_opaque = "impl_trait" in str(content["sig"]["output"])
            members.append(f"{declared} {{ {call(syntax, content, inner, 'any()') if is_opaque else 'any()'} }}")
    generics.types.append(f"Inner: {path} + 'static")
    generics.clauses.append(f"Self: {syntax.bounds(trait['bounds'])}")
    header = f"impl{generics.declaration()} {path} for Outer<Inner>{generics.where()}"
    return f"struct Outer<Inner>(Inner); {header} {{ {' '.join(members)} }}"


def trait_checks(syntax: Syntax, ref: Ref, trait: Json) -> Iterator[Check]:
    yield partial(implementor, syntax, ref, trait)
    path = syntax.name(ref.id) + syntax.generics(trait["generics"]).arguments()
    for member in syntax.crates.children(ref, trait["items"]):
        if function := member["inner"].get("function"):
            callee = f"<This as {path}>::{identifier(member['name'])}"
            yield partial(caller, replace(syntax, self_type="This"), function, callee, [trait["generics"]], f"This: {path}")


def alias(syntax: Syntax, path: str, content: Json) -> str:
    generics = syntax.generics(content["generics"])
    declared = f"fn f{generics.declaration()}(it: &{path}{generics.arguments()}){generics.where()}"
    return f"{declared} {{ let _: &{syntax.type(content['type'])} = it; }}"


def checks(crates: Crates, ref: Ref) -> Iterator[Check]:
    syntax, (kind, content) = Syntax(crates, ref.crate), variant(crates.item(ref)["inner"])
    yield from (partial(str, f"use {path} as _;") for path in sorted(set(crates.paths[ref])))
    path = syntax.name(ref.id)
    match kind:
        case "function":
            yield partial(caller, syntax, content, path, [])
        case "constant":
            yield lambda: f"const _: {syntax.type(content['type'])} = {path};"
        case "type_alias":
            yield partial(alias, syntax, path, content)
        case "struct" | "enum":
            yield from type_checks(syntax, ref, kind, content)
        case "trait":
            yield from trait_checks(syntax, ref, content)


class EarlierRecords:
    """The checks of the other releases. They may name an item by another of its paths."""

    def __init__(self, crates: Crates, directory: Path, commit: str) -> None:
        self.first_path = {path: min(paths) for paths in crates.paths.values() for path in paths}
        self.checks: set[str] = set()
        for file in directory.glob("*.rs"):
            if file.stem != commit:
                text = file.read_text()
                self.checks.update(re.findall(r"use [\w:#]+ as _;", text))
                self.checks.update(self.normalise(line) for line in text.splitlines())

    def normalise(self, line: str) -> str:
        """Gives each item its first path. A check of a path itself stays as it is."""
        if line.removeprefix("use ").removesuffix(" as _;") in self.first_path:
            return line
        return re.sub(r"\w+(?:::\w+)+", self.normalise_path, line)

    def normalise_path(self, match: re.Match[str]) -> str:
        if match[0] in self.first_path:
            return self.first_path[match[0]]
        # A variant has the paths of its enum.
        owner, _, variant_name = match[0].rpartition("::")
        return f"{self.first_path.get(owner, owner)}::{variant_name}"

    def has(self, line: str) -> bool:
        return self.normalise(line) in self.checks


def main(directory: str, commit: str, records: str) -> None:
    crates = Crates(Path(directory))
    earlier = EarlierRecords(crates, Path(records), commit)
    print(f"//! The public items of release {commit} that no earlier record has, as `scripts/record-api.sh` recorded them.")
    print("//! Do not edit this file.\n")
    print("#![allow(warnings, clippy::all, clippy::pedantic, clippy::restriction)]\n")
    print("fn any<T>() -> T { unreachable!() }")
    for ref in sorted(crates.paths, key=lambda ref: min(crates.paths[ref])):
        for check in checks(crates, ref):
            try:
                line = check()
            except Unnameable:
                print(f"record: a signature of {min(crates.paths[ref])} has a type without a public path", file=sys.stderr)
                continue
            if not line.startswith(("use ", "const _")):
                line = f"const _: () = {{ {line} }};"
            if not earlier.has(line):
                print(line)


if __name__ == "__main__":
    main(*sys.argv[1:])
