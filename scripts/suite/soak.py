"""The jobs of `make soak`. They draw new seeds and measure, so their output is shown and their verdicts are not saved."""

from collections.abc import Mapping

from catalog import RELEASE
from job import Job
from programs import UsageError

#: These steps do not fail if they miss a target for speed.
MEASUREMENTS = ("evening", "catch-up", "digest", "archive-bench", "backup-bench")


def soak_jobs(variables: Mapping[str, str]) -> list[Job]:
    def value(name: str, default: str) -> str:
        return variables.get(name) or default

    def option(flag: str, name: str) -> tuple[str, ...]:
        return (flag, variables[name]) if variables.get(name) else ()

    def switch(flag: str, name: str) -> tuple[str, ...]:
        return option(flag, name)[:1]

    minutes = value("MINUTES", "60")
    seed = value("SEED", "")
    seed_option = option("--seed", "SEED")
    evening = (*option("--calls", "CALLS"), *switch("--write-behind", "WRITE_BEHIND"))
    many = (
        "--files",
        value("FILES", "10000000"),
        "--open",
        value("OPEN", "1000000"),
        *switch("--walk", "WALK"),
    )
    commands = {
        "faults": ("scripts/demo.sh", "soak", "--minutes", minutes, *seed_option),
        "stalls": ("scripts/demo.sh", "stalls"),
        "evening": (
            "env",
            "HOLDFAST_PROFILE=dist",
            "scripts/demo.sh",
            "evening",
            *evening,
        ),
        "pjdfstest": ("scripts/pjdfstest.sh", value("SUITE", "")),
        "kernel": ("env", "MINUTES=", "scripts/kernel.sh"),
        "torture": ("scripts/torture.sh", "--minutes", minutes, *seed_option),
        "crash": ("scripts/crash.sh", value("CYCLES", "200"), seed),
        "power": ("scripts/power.sh", value("CUTS", "300"), seed),
        "checks": ("scripts/checks.sh", minutes),
        "catch-up": ("scripts/catch-up.sh", "--mib", value("MIB", "10240")),
        "digest": ("scripts/digest.sh", "--rounds", value("ROUNDS", "10")),
        "archive-bench": (
            "scripts/archive-bench.sh",
            "--recordings",
            value("RECORDINGS", "100000"),
        ),
        "backup-bench": ("scripts/backup-bench.sh", value("BACKUP_FILES", "10000")),
        "many": ("scripts/many.sh", *many),
        "upgrade": ("scripts/upgrade-test.sh", value("RELEASE", RELEASE)),
        "sim": ("env", "SEED=", "SEEDS=10000", "scripts/sim.sh"),
        "histories": (
            "env",
            "SEED=",
            "FROM=0",
            f"SEEDS={value('SEEDS', '3000')}",
            "scripts/sim.sh",
            "--histories",
        ),
        "mutations": ("scripts/mutations.sh",),
        "compose-mutations": ("scripts/compose-mutations.sh",),
        "fuzz": (
            "env",
            "SEED=",
            f"SECONDS_EACH={value('SECONDS_EACH', '120')}",
            "scripts/fuzz.sh",
        ),
        "properties": ("scripts/properties.sh", value("CASES", "5000"), seed),
    }
    jobs = []
    for step in dict.fromkeys(value("STEPS", "").split() or commands):
        if step not in commands:
            raise UsageError(
                f"STEPS: there is no step {step}; the steps are: {' '.join(commands)}"
            )
        name = (
            f"{step} (compare its figures with their targets)"
            if step in MEASUREMENTS
            else step
        )
        jobs.append(Job(name, commands[step], limit_seconds=None, shows_output=True))
    return jobs
