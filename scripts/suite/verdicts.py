"""The verdicts that `make test-all` saves between its calls, outside the repository.

`verdicts.jsonl` has one line for each job that has ended, and only grows. `logs/` has the output of each failure.
"""

import fcntl
import hashlib
import json
import os
import time
from collections.abc import Callable
from dataclasses import asdict, dataclass
from pathlib import Path

from job import Job, Result, Verdict
from sources import Snapshot


@dataclass(frozen=True)
class Record:
    job: str
    key: str
    verdict: str
    #: The number of tests that passed.
    passed: int
    seconds: int
    #: When the job ended, in seconds since 1970.
    ended: float


class Verdicts:
    def __init__(self, directory: Path, snapshot: Snapshot, describe: Callable[[Job], str]) -> None:
        """`describe` returns everything besides the sources that decides what a job tests."""
        self.directory = directory
        self.snapshot = snapshot
        self.describe = describe
        (directory / "logs").mkdir(parents=True, exist_ok=True)
        self.file = (directory / "verdicts.jsonl").open("a+b")
        self.records: dict[str, list[Record]] = {}

    def load(self) -> None:
        """Raises `BlockingIOError` if another call uses the directory. Its jobs would disturb those that run alone."""
        fcntl.flock(self.file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        self.file.seek(0)
        for line in self.file:
            try:
                record = Record(**json.loads(line))
            except (TypeError, ValueError):
                # A crash has torn this line, so its job runs again.
                continue
            self.records.setdefault(record.job, []).append(record)

    def key(self, job: Job) -> str:
        text = f"{job.name}\n{self.describe(job)}\n{self.snapshot.key(job.sources)}"
        return hashlib.sha256(os.fsencode(text)).hexdigest()[:24]

    def with_same_sources(self, job: Job) -> list[Record]:
        key = self.key(job)
        return [record for record in self.records.get(job.name, []) if record.key == key]

    def last(self, job: Job) -> Record | None:
        records = self.with_same_sources(job)
        return records[-1] if records else None

    def has_passed(self, job: Job) -> bool:
        last = self.last(job)
        return last is not None and last.verdict == Verdict.PASSED

    def is_unstable(self, job: Job) -> bool:
        """True if the job has failed with the same sources, but not in its last run, which may have had a skip."""
        failures = [record.verdict == Verdict.FAILED for record in self.with_same_sources(job)]
        return any(failures) and not failures[-1]

    def last_run(self, job: Job) -> float:
        """Returns when the job last ended with any sources, or 0 if it never has."""
        records = self.records.get(job.name)
        return records[-1].ended if records else 0

    def log(self, job: Job) -> Path:
        """Returns the file with the output of the job's last failure."""
        return self.directory / "logs" / f"{self.key(job)}.log"

    def save(self, job: Job, result: Result) -> None:
        if result.verdict == Verdict.FAILED:
            self.log(job).write_text(f"{job.name}\n{result.output}", encoding="utf-8")
        record = Record(job.name, self.key(job), result.verdict, result.passed, round(result.seconds), time.time())
        # The line break comes first, so that a torn line cannot swallow this one.
        self.file.write(b"\n" + json.dumps(asdict(record)).encode())
        self.file.flush()
        os.fsync(self.file.fileno())
        self.records.setdefault(job.name, []).append(record)
