"""Runs the jobs of `make test-all` that have not passed with their present sources, and saves each verdict."""

import zlib
from collections.abc import Sequence

from job import Job, Result, Verdict
from report import Summary, say
from runner import Runner
from verdicts import Verdicts


def shard_of(job: Job, count: int) -> int:
    """Returns a number from 1 to `count`. It depends only on a name, so a new test moves no other one."""
    return zlib.crc32((job.shard_group or job.name).encode()) % count + 1


def resume(runner: Runner, jobs: Sequence[Job], verdicts: Verdicts) -> Summary:
    changed_files: set[str] = set()

    def is_unchanged(job: Job) -> bool:
        # A job reads the working tree, so after an edit its verdict belongs to neither the old nor the new key.
        changed = verdicts.snapshot.changed_file(job.sources)
        if changed is not None and changed not in changed_files:
            changed_files.add(changed)
            say(f"test: {changed} has changed during this call; the jobs that depend on it remain for the next one")
        return changed is None

    def save(job: Job, result: Result) -> bool:
        if not is_unchanged(job):
            return False
        verdicts.save(job, result)
        return True

    # The job that has waited longest goes first. Short calls then reach every job in turn, even if the sources
    # change between them or a slow job keeps failing.
    due = sorted((job for job in jobs if not verdicts.has_passed(job)), key=verdicts.last_run)
    say(f"\ntest: {len(due)} of {len(jobs)} jobs have not passed yet; the verdicts are saved in {verdicts.directory}")
    runner.may_start = is_unchanged
    runner.accept = save
    runner.run(due)
    return summarise(runner, jobs, verdicts)


def summarise(runner: Runner, jobs: Sequence[Job], verdicts: Verdicts) -> Summary:
    summary = Summary(results={}, remaining=[])
    for job in jobs:
        record = verdicts.last(job)
        if job.name in runner.results:
            summary.results[job.name] = runner.results[job.name]
        elif record is None or record.verdict == Verdict.SKIPPED:
            summary.remaining.append(job.name)
            continue
        else:
            # A failure stays one until the job has passed.
            summary.results[job.name] = Result(passed=record.passed, failed=int(record.verdict == Verdict.FAILED))
            summary.earlier += 1
        if verdicts.log(job).exists():
            summary.logs[job.name] = verdicts.log(job)
        if verdicts.is_unstable(job):
            summary.unstable.append(job.name)
    return summary
