"""Reads the variables of `make test` and `make test-all`."""

import re
from collections.abc import Mapping
from dataclasses import dataclass

from programs import UsageError

#: These variables are meant for the runner. Some scripts give the same names another meaning, so no job gets them.
NAMES = ("JOBS", "MINUTES", "ONLY", "QUICK", "SHARD", "STRICT")


@dataclass(frozen=True)
class Shard:
    number: int
    count: int


@dataclass(frozen=True)
class Options:
    jobs: int | None
    minutes: int | None
    only: str
    is_quick: bool
    shard: Shard
    is_strict: bool


def read_options(variables: Mapping[str, str]) -> Options:
    return Options(
        jobs=read_number(variables, "JOBS"),
        minutes=read_number(variables, "MINUTES"),
        only=variables.get("ONLY", ""),
        is_quick=read_switch(variables, "QUICK"),
        shard=read_shard(variables.get("SHARD") or "1/1"),
        is_strict=read_switch(variables, "STRICT"),
    )


def read_number(variables: Mapping[str, str], name: str) -> int | None:
    text = variables.get(name)
    if not text:
        return None
    if not re.fullmatch(r"[1-9][0-9]{0,8}", text):
        raise UsageError(f"{name} must be a whole number above 0; got {text!r}")
    return int(text)


def read_switch(variables: Mapping[str, str], name: str) -> bool:
    text = variables.get(name) or "0"
    if text not in ("0", "1"):
        raise UsageError(f"{name} must be 0 or 1; got {text!r}")
    return text == "1"


def read_shard(text: str) -> Shard:
    match = re.fullmatch(r"([1-9][0-9]{0,8})/([1-9][0-9]{0,8})", text)
    if match is None or int(match[1]) > int(match[2]):
        raise UsageError(f"SHARD must name one of several parts, such as 2/8 for the second of eight; got {text!r}")
    return Shard(number=int(match[1]), count=int(match[2]))
