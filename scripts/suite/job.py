"""What a job is, and how its exit code and output become a result."""

import re
from collections.abc import Mapping
from dataclasses import dataclass, field
from enum import StrEnum
from pathlib import Path

from sources import Sources

#: The first line of a Rust test program.
TEST_START = re.compile(r"^running \d+ tests?$", re.MULTILINE)
#: The last line of a Rust test program.
TEST_RESULT = re.compile(r"^test result: \w+\. (\d+) passed; (\d+) failed;", re.MULTILINE)
#: A test or a script that cannot run on this machine prints such a line, and then succeeds. See tests/skip.rs.
SKIP = re.compile(r"^skipped: (.*)$", re.MULTILINE)


@dataclass(frozen=True)
class Pool:
    """Jobs run at the same time only if they are in the same pool, and at most `size` of them."""

    name: str
    size: int


ALONE = Pool("alone", 1)


@dataclass(frozen=True)
class Job:
    name: str
    command: tuple[str, ...]
    #: The job is ended and fails after this time. None means that it has no limit.
    limit_seconds: float | None
    pool: Pool = ALONE
    #: The working directory, relative to the checkout or absolute.
    directory: Path = Path()
    environment: Mapping[str, str] = field(default_factory=dict)
    #: Builds and checks that must pass first. Each runs once in a call, and only if a job needs it.
    needs: tuple["Job", ...] = ()
    #: The files on which the verdict depends.
    sources: Sources = field(default_factory=Sources)
    #: Jobs with the same group are in the same shard, so that only one shard needs their build.
    shard_group: str | None = None
    #: True for a Rust test program. It succeeds if it lacks the test that is named, or if a test exits early. The job
    #: must not.
    is_test_program: bool = False
    #: True if the output is shown while the job runs. Otherwise it is shown only after a failure.
    shows_output: bool = False
    #: Why the job cannot run on this machine, if that is known beforehand.
    skip_reason: str | None = None


class Verdict(StrEnum):
    PASSED = "passed"
    FAILED = "failed"
    SKIPPED = "skipped"


@dataclass(frozen=True)
class Result:
    """Counts the tests of one job. A job that is not a test program counts as one test."""

    passed: int = 0
    failed: int = 0
    #: The reason of each skip.
    skips: tuple[str, ...] = ()
    seconds: float = 0
    #: What the job printed, if it failed.
    output: str = ""

    @property
    def verdict(self) -> Verdict:
        if self.failed:
            return Verdict.FAILED
        # A job has passed only if all of it has run.
        return Verdict.SKIPPED if self.skips else Verdict.PASSED


def judge(job: Job, exit_code: int, output: str, seconds: float) -> Result:
    counts = TEST_RESULT.findall(output)
    skips = tuple(SKIP.findall(output))
    passed = sum(int(count) for count, _ in counts)
    failed = sum(int(count) for _, count in counts)
    if exit_code != 0:
        # A program that crashes, and a script, name no failed test.
        output += f"\nThe job ended with exit code {exit_code}.\n"
        return Result(max(passed - len(skips), 0), max(failed, 1), skips, seconds, output)
    # A test may start a copy of its program, whose last line must not stand in for that of the program itself.
    if job.is_test_program and len(counts) < max(len(TEST_START.findall(output)), 1):
        output += "\nThe program has exited before its tests ended.\n"
        return Result(0, 1, skips, seconds, output)
    # A program without any test is run without arguments.
    if job.is_test_program and passed == 0 and len(job.command) > 1:
        output += "\nThe program has no such test. Correct the list that names it.\n"
        return Result(0, 1, skips, seconds, output)
    if not counts:
        passed = 1
    # A test program counts a test that skips as passed.
    return Result(max(passed - len(skips), 0), 0, skips, seconds)
