"""Prints the result of each job, and the summary of a call."""

import re
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path

from job import TEST_RESULT, Job, Result, Verdict

LABELS = {Verdict.PASSED: "ok", Verdict.FAILED: "FAILED", Verdict.SKIPPED: "skip"}
#: Where a Rust test has panicked, and the three lines that follow.
PANIC = re.compile(r"^thread .* panicked at .*\n(?:.*\n){0,3}", re.MULTILINE)
#: The summary names this many of the jobs that remain.
REMAINING_SHOWN = 10


def say(text: str) -> None:
    # The terminal may be gone after SIGHUP, and the jobs must still be ended.
    with suppress(OSError):
        print(text, flush=True)


def print_result(job: Job, result: Result) -> None:
    say(f"{LABELS[result.verdict]:<6} {result.seconds:4.0f} s  {job.name}")
    if result.verdict == Verdict.FAILED and not job.shows_output:
        # The only totals are those of the summary.
        say("\n".join(line for line in result.output.splitlines() if not TEST_RESULT.match(line)))


def cause_of_failure(output: str) -> list[str]:
    """Returns a few lines for the summary, because only the end of a long output may be kept."""
    panics = PANIC.findall(output)[:5]
    lines = "".join(panics).splitlines() if panics else output.strip().splitlines()[-5:]
    return [line[:300] for line in lines if line]


@dataclass
class Summary:
    #: The result of each job that has one, by name.
    results: dict[str, Result]
    remaining: list[str]
    #: True if a skip counts as a failure.
    is_strict: bool = False
    #: The number of results that an earlier call has saved.
    earlier: int = 0
    unstable: list[str] = field(default_factory=list)
    #: The saved output of the jobs that have failed or are unstable.
    logs: dict[str, Path] = field(default_factory=dict)

    def count_skipped(self) -> int:
        return sum(len(result.skips) for result in self.results.values())

    def count_failed(self) -> int:
        failed = sum(result.failed for result in self.results.values())
        return failed + self.count_skipped() if self.is_strict else failed

    def exit_code(self) -> int:
        if self.count_failed():
            return 1
        return 3 if self.remaining else 0

    def lines(self) -> list[str]:
        lines = []
        if self.earlier:
            lines.append(f"{self.earlier} of the verdicts are from earlier calls with the same sources.")
        lines += [f"remains: {name}" for name in self.remaining[:REMAINING_SHOWN]]
        if len(self.remaining) > REMAINING_SHOWN:
            lines.append(f"remains: {len(self.remaining) - REMAINING_SHOWN} more")
        for name, result in self.results.items():
            lines += [f"skipped: {name}: {reason}" for reason in result.skips]
        if self.is_strict and self.count_skipped():
            lines.append("STRICT=1 counts each skip as a failure.")
        lines += [f"unstable: {self.with_log(name)}" for name in self.unstable]
        for name, result in self.results.items():
            if result.verdict == Verdict.FAILED:
                lines.append(f"failed: {self.with_log(name)}")
                lines += [f"  {line}" for line in cause_of_failure(result.output)]
        return [*lines, self.totals()]

    def with_log(self, name: str) -> str:
        return f"{name}; its failure is in {self.logs[name]}" if name in self.logs else name

    def totals(self) -> str:
        passed = sum(result.passed for result in self.results.values())
        skipped = 0 if self.is_strict else self.count_skipped()
        totals = f"{passed} passed, {self.count_failed()} failed, {skipped} skipped"
        return f"{totals}, {len(self.remaining)} remaining" if self.remaining else totals
