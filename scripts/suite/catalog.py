"""The jobs of `make test`, of CI and of `make test-all`, with their time limits."""

import os
import subprocess
from dataclasses import dataclass, replace
from pathlib import Path

import dependencies
from job import ALONE, Job, Pool
from programs import Program, by_title, read_list

MINUTE = 60
CLUSTER_PROGRAM = "tests: test clusters"
SIMULATION_PROGRAM = "simulation: test runs"

#: The commit of the latest release, from which `make test-all` upgrades.
RELEASE = "d983fd46"
#: The tests with one of these texts in their names start with the programs of that release.
UPGRADE_TESTS = ("versions::upgrade::", "site_of_an_earlier_release")

CHECK_MACHINE = Job("check this machine", ("scripts/preflight.sh",), 2 * MINUTE)
CHECK_SPACE = Job("check the free space", ("scripts/preflight.sh", "space"), 2 * MINUTE)
BUILD_BENCHMARKS = Job(
    "build the benchmarks' programs", ("scripts/build.sh", "holdfast-bench", "holdfast-compare"), 30 * MINUTE
)
BUILD_FUZZERS = Job("build the fuzzers", ("env", "BUILD=1", "scripts/fuzz.sh"), 60 * MINUTE)
#: The cluster tests that start `holdfast-bench`.
USE_BENCHMARKS = ("filesystem::many::", "lab::a_signal_while_a_lab_is_made")

#: Unit tests use all cores, and the simulation runs beside them at low priority.
UNIT = Pool("unit tests", 2)
#: These programs mostly wait, so they start first and leave the cores to the simulation.
MOSTLY_WAITING = ("vip-agent: test all", "fuse-mount: test mount")


@dataclass(frozen=True)
class Sample:
    """Slow random tests of one program. The gate runs them with fewer cases or seeds, and CI with all."""

    #: Each selects the tests whose names contain it.
    filters: tuple[str, ...]
    variable: str
    value: str


SAMPLES = {
    "core: lib vip_agent_core": Sample(("policy_properties::",), "PROPTEST_CASES", "1"),
    "storage: test all": Sample(
        ("log_bypass::", "log_crash::", "store_copy::", "store_crash::", "store_damage::", "store_recover::"),
        "PROPTEST_CASES",
        "8",
    ),
    "vip-agent: lib vip_agent": Sample(
        ("the_vendors_scripts_survive", "a_slow_engine_only_delays"), "HOLDFAST_COMPOSE_SEEDS", "0..15"
    ),
}


def is_upgrade(test: str) -> bool:
    return any(text in test for text in UPGRADE_TESTS)


def build_tests(list_file: Path, pattern: str = "") -> Job:
    command = ("scripts/build-tests.sh", str(list_file), pattern)
    return Job("build the tests", command, 80 * MINUTE, needs=(CHECK_MACHINE,))


def one_test(program: Program, test: str, name: str, pool: Pool, limit_minutes: int) -> Job:
    command = (program.path, "--exact", test)
    return Job(name, command, limit_minutes * MINUTE, pool, program.directory, is_test_program=True)


def clean_up(programs: list[Program]) -> Job | None:
    for program in programs:
        if program.title == CLUSTER_PROGRAM:
            job = one_test(program, "lab::remove_what_killed_tests_left", "clean up", ALONE, 5)
            return replace(job, command=(*job.command, "--ignored"))
    return None


def matching(programs: list[Program], pattern: str, parallel: int) -> list[Job]:
    """The jobs of `make test ONLY=PATTERN`."""
    pool = Pool("matching tests", parallel)
    jobs = []
    for program in programs:
        package = program.title.partition(":")[0]
        for test in program.tests_not_ignored(pattern):
            job = one_test(program, test, f"{package}: {test}", pool, 80)
            if program.title == CLUSTER_PROGRAM and test.startswith(USE_BENCHMARKS):
                job = replace(job, needs=(BUILD_BENCHMARKS,))
            jobs.append(job)
    return jobs


class Catalog:
    def __init__(self, programs: list[Program], target: Path, parallel: int) -> None:
        self.programs = by_title(programs)
        self.target = target
        self.cluster_pool = Pool("cluster tests", parallel)
        self.cluster_tests = self.programs[CLUSTER_PROGRAM].tests_not_ignored()
        self.exclusive = self.listed("exclusive")

    def listed(self, name: str) -> list[str]:
        return read_list(Path(f"tests/{name}.txt"), self.cluster_tests)

    def gate(self) -> list[Job]:
        return [*self.lints_and_unit_tests(), *self.clusters(self.listed("gate"))]

    def rest_of_ci(self) -> list[Job]:
        check = ("cargo", "check", "--locked", "--manifest-path", "tests/fuzz/Cargo.toml")
        fuzz_targets = Job(
            "the fuzz targets compile",
            (*check, "--target-dir", str(self.target / "fuzz")),
            30 * MINUTE,
            environment={"RUSTFLAGS": "--cfg fuzzing"},
        )
        return [fuzz_targets, *self.longer_tests(), *self.clusters(self.listed("ci"))]

    def everything(self, profile: str) -> list[Job]:
        """`profile` is that of the programs which the cluster tests, the upgrades and the comparison drive."""
        plain = [test for test in self.cluster_tests if not is_upgrade(test)]
        with_package = [*self.clusters(plain), *self.debian_13(), *self.upgrades(), self.comparison()]
        return [
            *self.lints_and_unit_tests(),
            *self.longer_tests(),
            *(self.driving_package(job, profile) for job in with_package),
            *self.mutations(),
            *self.fuzzers(),
        ]

    def lints_and_unit_tests(self) -> list[Job]:
        simulation = self.programs[SIMULATION_PROGRAM]
        runner_tests = ("python3", "-B", "-m", "unittest", "discover", "--start-directory", "tests")
        jobs = [
            Job("format and lints", ("scripts/check.sh",), 40 * MINUTE, shows_output=True),
            # The simulation has its own clock, so it can use whatever processor time the other tests leave.
            Job(
                simulation.title,
                ("nice", "-n", "19", simulation.path),
                30 * MINUTE,
                UNIT,
                simulation.directory,
                sources=dependencies.SIMULATION,
                is_test_program=True,
            ),
            Job("the test runner's own tests", runner_tests, 5 * MINUTE, UNIT, Path("scripts/suite")),
        ]
        for title in sorted(self.programs, key=lambda title: title not in MOSTLY_WAITING):
            if title not in (CLUSTER_PROGRAM, SIMULATION_PROGRAM):
                jobs += self.unit_tests(self.programs[title])
        return jobs

    def unit_tests(self, program: Program) -> list[Job]:
        whole = Job(program.title, (program.path,), 20 * MINUTE, UNIT, program.directory, is_test_program=True)
        sample = SAMPLES.get(program.title)
        if sample is None:
            return [whole]
        rest = replace(whole, command=(program.path, *(f"--skip={text}" for text in sample.filters)))
        sampled = replace(
            self.slow_tests(program),
            name=f"{program.title}, a sample of its slow tests",
            environment={sample.variable: sample.value},
        )
        return [rest, sampled]

    def slow_tests(self, program: Program) -> Job:
        command = (program.path, *SAMPLES[program.title].filters)
        name = f"{program.title}, its slow tests"
        return Job(name, command, 20 * MINUTE, UNIT, program.directory, is_test_program=True)

    def longer_tests(self) -> list[Job]:
        simulation = self.programs[SIMULATION_PROGRAM]
        compare = ("cargo", "test", "--locked", "--workspace", "--bin", "holdfast-compare")
        features = ("--no-default-features", "--features", "holdfast-tests/benchmarks")
        return [
            *(self.slow_tests(self.programs[title]) for title in SAMPLES),
            Job(
                "a larger sample of the simulation",
                (simulation.path, "--ignored"),
                30 * MINUTE,
                directory=simulation.directory,
                sources=dependencies.SIMULATION,
                is_test_program=True,
            ),
            Job(
                "the unit tests of holdfast-compare",
                (*compare, *features),
                30 * MINUTE,
                needs=(BUILD_BENCHMARKS,),
                sources=dependencies.CODE,
                is_test_program=True,
            ),
        ]

    def clusters(self, tests: list[str]) -> list[Job]:
        """The tests that can share the machine come first, so that none that runs alone interrupts them."""
        return [self.cluster(test) for test in sorted(tests, key=lambda test: test in self.exclusive)]

    def cluster(self, test: str) -> Job:
        program = self.programs[CLUSTER_PROGRAM]
        if test in self.exclusive:
            # The first test on booted machines also builds their system image.
            job = one_test(program, test, test, ALONE, 45)
        else:
            job = one_test(program, test, test, self.cluster_pool, 20)
        builds = (BUILD_BENCHMARKS,) if test.startswith(USE_BENCHMARKS) else ()
        return replace(job, needs=(*builds, CHECK_SPACE), sources=dependencies.of_cluster_test(test))

    def debian_13(self) -> list[Job]:
        return [
            replace(self.cluster(test), name=f"Debian 13: {test}", environment={"HOLDFAST_SUITE": "trixie"})
            for test in self.listed("debian-13")
        ]

    def upgrades(self) -> list[Job]:
        command = ["git", "rev-parse", "--quiet", "--verify", f"{RELEASE}^{{commit}}"]
        commit = subprocess.run(command, stdout=subprocess.PIPE, text=True, check=False).stdout.strip()
        build = Job(f"build release {RELEASE}", ("scripts/build-commit.sh", RELEASE), 60 * MINUTE)
        jobs = []
        for test in filter(is_upgrade, self.cluster_tests):
            job = self.cluster(test)
            job = replace(
                job,
                name=f"from {RELEASE}: {test}",
                environment={"HOLDFAST_UPGRADE_FROM": f"{self.target}/commits/{commit}/debug"},
                needs=(build, *job.needs),
                shard_group=RELEASE,
                skip_reason=None if commit else f"this clone lacks commit {RELEASE}; run `git fetch --unshallow`",
            )
            jobs.append(job)
        return jobs

    def comparison(self) -> Job:
        return Job(
            "comparison: a power failure with Holdfast and with DRBD",
            ("scripts/compare.sh", "--quick"),
            60 * MINUTE,
            needs=(BUILD_BENCHMARKS, CHECK_SPACE),
            sources=dependencies.CODE,
        )

    def driving_package(self, job: Job, profile: str) -> Job:
        """Makes a job use the programs of the Debian package. Its own program stays that of the quick build."""
        directory = self.target / "packaged" / profile
        build = Job(
            "build the package",
            ("scripts/stage-package.sh", str(directory)),
            120 * MINUTE,
            environment={"HOLDFAST_PROFILE": profile},
        )
        paths = {"HOLDFAST_PACKAGE": f"{directory}/holdfast.deb", "HOLDFAST_BINARIES": f"{directory}/usr/bin"}
        return replace(job, environment={**job.environment, **paths}, needs=(build, *job.needs))

    def mutations(self) -> list[Job]:
        return [
            Job("mutations: the cluster", ("scripts/mutations.sh",), 90 * MINUTE, sources=dependencies.SIMULATION),
            Job("mutations: Compose", ("scripts/compose-mutations.sh",), 45 * MINUTE, sources=dependencies.SIMULATION),
        ]

    def fuzzers(self) -> list[Job]:
        pool = Pool("fuzzers", len(os.sched_getaffinity(0)))
        return [
            Job(
                f"fuzzer: {file.stem}",
                ("scripts/fuzz.sh",),
                10 * MINUTE,
                pool,
                environment={"TARGET": file.stem, "SECONDS_EACH": "60", "SEED": "1"},
                needs=(BUILD_FUZZERS,),
                sources=dependencies.FUZZERS,
                shard_group="fuzzers",
            )
            for file in sorted(Path("tests/fuzz/fuzz_targets").glob("*.rs"))
        ]
