"""The test runner. scripts/test.sh starts it in the checkout, with the environment of the build.

Usage: main.py gate|ci|all|soak TARGET_DIRECTORY VERDICT_DIRECTORY

The exit code is 0 if nothing has failed or remains, 1 after a failure, 2 after bad input, 3 if jobs remain, and 130
after an interruption.
"""

import os
import re
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Mapping, Sequence
from pathlib import Path

import catalog
import options
from job import Job, Verdict
from options import Options
from programs import Program, UsageError, read_programs, require_built_in
from report import Summary, print_result, say
from resume import resume, shard_of
from runner import Runner
from soak import soak_jobs
from sources import Snapshot
from verdicts import Verdicts

#: Cluster tests mostly wait, so more of them run at once than there are cores.
CLUSTER_JOBS = 3
#: The variables with these prefixes change what tests do.
TEST_VARIABLES = ("CARGO_PROFILE_", "HOLDFAST_", "PROPTEST_", "FREESWITCH", "RUSTFLAGS", "SEEDS")
#: These variables make fuzz.sh and mutations.sh do something else. Other tools export the same names, so the full
#: suite ignores them.
SCRIPT_VARIABLES = ("BUILD", "INPUT", "KEEP", "SIMULATOR", "TARGET", "TESTS_OF", "TIMEOUT")
#: Make passes its options and variables on in these. After `make -i`, the package's build would ignore its errors.
MAKE_VARIABLES = ("MAKEFLAGS", "MAKELEVEL", "MAKEOVERRIDES", "MFLAGS")


def environment_of_jobs(variables: Mapping[str, str], scope: str) -> dict[str, str]:
    ignored = (*options.NAMES, *MAKE_VARIABLES, *(SCRIPT_VARIABLES if scope == "all" else ()))
    return {name: value for name, value in variables.items() if name not in ignored}


def describe(job: Job, environment: Mapping[str, str], target: Path) -> str:
    """Returns what decides a job's verdict besides its sources, in a form that is the same in every checkout."""
    inherited = {name: value for name, value in environment.items() if name.startswith(TEST_VARIABLES) or name == "CI"}
    variables = sorted({**inherited, **job.environment}.items())
    words = [*job.command, *(f"{name}={value}" for name, value in variables)]
    return "\n".join(words).replace(str(target), "TARGET")


def build_programs(runner: Runner, pattern: str = "") -> list[Program] | None:
    with tempfile.TemporaryDirectory(prefix="holdfast-tests-") as directory:
        list_file = Path(directory) / "programs"
        if not runner.provide(catalog.build_tests(list_file, pattern)):
            return None
        programs = read_programs(list_file)
    runner.clean_up = catalog.clean_up(programs)
    return programs


def run_once(runner: Runner, jobs: Sequence[Job]) -> Summary:
    runner.run(jobs)
    return Summary(dict(runner.results), [job.name for job in jobs if job.name not in runner.results])


def not_built() -> Summary:
    return Summary(results={}, remaining=["the tests"])


def run_matching(runner: Runner, chosen: Options) -> Summary:
    if not re.fullmatch(r"(::)?\w+(::\w+)*(::)?", chosen.only, re.ASCII):
        raise UsageError(f"ONLY must be part of a test's name, such as failover::a_cut; got {chosen.only!r}")
    programs = build_programs(runner, chosen.only)
    if programs is None:
        return not_built()
    jobs = catalog.matching(programs, chosen.only, chosen.jobs or 1)
    if not jobs:
        say(f"test: no test has '{chosen.only}' in its name")
        raise SystemExit(1)
    return run_once(runner, jobs)


def run_gate_or_ci(runner: Runner, scope: str, chosen: Options, target: Path) -> Summary:
    programs = build_programs(runner)
    if programs is None:
        return not_built()
    jobs = catalog.Catalog(programs, target, chosen.jobs or CLUSTER_JOBS)
    return run_once(runner, jobs.gate() if scope == "gate" else jobs.rest_of_ci())


def run_all(runner: Runner, chosen: Options, target: Path, directory: Path) -> Summary:
    # Each saved verdict would be a change of the sources.
    if directory.resolve().is_relative_to(Path.cwd()):
        raise UsageError(f"VERDICTS must name a directory outside the checkout; got {directory}")
    if chosen.minutes is not None:
        runner.deadline = time.monotonic() + chosen.minutes * 60
    # The snapshot comes before the build, so that an edit during the build is noticed.
    try:
        snapshot = Snapshot(Path())
    except subprocess.CalledProcessError as error:
        raise UsageError("the full suite needs a checkout that Git can read; see Git's message above") from error
    compiler = subprocess.run(["rustc", "--version"], stdout=subprocess.PIPE, text=True, check=False).stdout
    try:
        verdicts = Verdicts(directory, snapshot, lambda job: compiler + describe(job, runner.environment, target))
        verdicts.load()
    except BlockingIOError as error:
        raise UsageError(f"another `make test-all` is using {directory}; wait for it or interrupt it") from error
    except OSError as error:
        raise UsageError(f"the verdicts cannot be saved ({error}); set VERDICTS to another directory") from error
    programs = build_programs(runner)
    if programs is None:
        return not_built()
    require_built_in(target, programs)
    jobs = catalog.Catalog(programs, target, chosen.jobs or CLUSTER_JOBS).everything("dev" if chosen.is_quick else "dist")
    jobs = [job for job in jobs if chosen.only in job.name and shard_of(job, chosen.shard.count) == chosen.shard.number]
    if not jobs:
        raise UsageError("ONLY and SHARD select no job; docs/internals/testing.md has the names of the jobs")
    return resume(runner, jobs, verdicts)


def run_soak(runner: Runner) -> Summary:
    jobs = soak_jobs(os.environ)
    summary = run_once(runner, jobs)
    say("")
    for job in jobs:
        if job.name in summary.results:
            print_result(job, summary.results[job.name])
    return summary


def main(scope: str, target: Path, verdict_directory: Path) -> int:
    began = time.monotonic()
    runner = Runner(environment_of_jobs(os.environ, scope))
    for number in (signal.SIGINT, signal.SIGQUIT, signal.SIGTERM, signal.SIGHUP):
        # Under `nohup`, the suite goes on after a logout.
        if number == signal.SIGHUP and signal.getsignal(number) == signal.SIG_IGN:
            continue
        signal.signal(number, lambda _number, _frame: runner.interrupt())

    chosen = options.read_options(os.environ)
    if scope == "soak":
        summary = run_soak(runner)
    elif scope == "all":
        summary = run_all(runner, chosen, target, verdict_directory)
    elif chosen.only:
        summary = run_matching(runner, chosen)
    else:
        summary = run_gate_or_ci(runner, scope, chosen, target)

    summary.is_strict = chosen.is_strict
    for name, result in runner.need_results.items():
        if result.verdict == Verdict.FAILED:
            summary.results[name] = result
    minutes, seconds = divmod(round(time.monotonic() - began), 60)
    say(f"\n== {'interrupted after ' if runner.is_interrupted else ''}{minutes} min {seconds} s")
    say("\n".join(summary.lines()))
    return 130 if runner.is_interrupted else summary.exit_code()


if __name__ == "__main__":
    try:
        sys.exit(main(sys.argv[1], Path(sys.argv[2]), Path(sys.argv[3])))
    except UsageError as error:
        print(f"test: {error}", file=sys.stderr)
        sys.exit(2)
