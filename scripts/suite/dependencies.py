"""Says which files each kind of job depends on."""

import re
from functools import cache
from pathlib import Path

from sources import Sources

MANUAL = ("docs/", "README.md", "CONTRIBUTING.md")
CLUSTER_TESTS = Path("tests/tests")

EVERYTHING = Sources()
#: The product, the test harness and the scripts. Each job adds those of the other parts that it uses.
CODE = Sources(
    without=(
        *MANUAL,
        ".ci/",
        ".github/",
        "scripts/suite/",
        "tests/builds/",
        "tests/ci.txt",
        "tests/debian-13.txt",
        "tests/exclusive.txt",
        "tests/fuzz/",
        "tests/gate.txt",
        "tests/mutations/",
        "tests/simulation/",
        "tests/tests/",
    )
)
SIMULATION = CODE.including("tests/simulation/", "tests/mutations/", "tests/builds/")
FUZZERS = CODE.including("tests/fuzz/")


@cache
def text_of_modules() -> dict[str, str]:
    """Returns the Rust code of each top-level module of the cluster tests."""
    texts: dict[str, str] = {}
    for file in sorted(CLUSTER_TESTS.rglob("*.rs")):
        module = file.relative_to(CLUSTER_TESTS).parts[0].removesuffix(".rs")
        texts[module] = texts.get(module, "") + file.read_text()
    return texts


@cache
def modules_used_by(module: str) -> frozenset[str]:
    """Returns the top-level modules that a module names in a path that begins with `crate` or `super`."""
    paths = re.findall(r"\b(?:crate|super)::(\w+|\{[^;]*)", text_of_modules()[module])
    return frozenset(re.findall(r"\w+", " ".join(paths))) & text_of_modules().keys()


def of_cluster_test(name: str) -> Sources:
    """A cluster test depends on its own top-level module, and on those that this one uses."""
    own = name.partition("::")[0]
    modules = {"clusters", "common", own}
    while more := {used for module in modules for used in modules_used_by(module)} - modules:
        modules |= more
    # This module reads the sources of the whole workspace.
    if "layers" in modules:
        return EVERYTHING
    sources = CODE
    for module in sorted(modules):
        sources = sources.including(f"{CLUSTER_TESTS}/{module}/", f"{CLUSTER_TESTS}/{module}.rs")
    # The tests of the guides and of the package read the manual.
    if '"../docs/' in text_of_modules()[own]:
        sources = sources.including(*MANUAL)
    return sources
