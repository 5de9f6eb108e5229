"""The jobs of `make soak`. They draw new seeds and measure, so their output is shown and their verdicts are not saved."""

from collections.abc import Mapping

from job import Job
from programs import UsageError

#: These steps do not fail if they miss a target for speed.
MEASUREMENTS = ("evening", "catch-up", "digest")


def soak_jobs(variables: Mapping[str, str]) -> list[Job]:
    def value(name: str, default: str) -> str:
        return variables.get(name) or default

    minutes = value("MINUTES", "60")
    seed = value("SEED", "")
    seed_option = ("--seed", seed) if seed else ()
    commands = {
        "faults": ("scripts/demo.sh", "soak", "--minutes", minutes, *seed_option),
        "stalls": ("scripts/demo.sh", "stalls"),
        "evening": ("scripts/demo.sh", "evening"),
        "pjdfstest": ("scripts/pjdfstest.sh", value("SUITE", "")),
        "kernel": ("env", "MINUTES=", "scripts/kernel.sh"),
        "torture": ("scripts/torture.sh", "--minutes", minutes, *seed_option),
        "crash": ("scripts/crash.sh", value("CYCLES", "200"), seed),
        "power": ("scripts/power.sh", value("CUTS", "300"), seed),
        "checks": ("scripts/checks.sh", minutes),
        "catch-up": ("scripts/catch-up.sh", "--mib", value("MIB", "10240")),
        "digest": ("scripts/digest.sh", "--rounds", "10"),
        "many": ("scripts/many.sh", "--files", value("FILES", "10000000"), "--open", value("OPEN", "1000000")),
        "sim": ("env", "SEED=", "SEEDS=10000", "scripts/sim.sh"),
        "mutations": ("scripts/mutations.sh",),
        "fuzz": ("env", "SEED=", "SECONDS_EACH=120", "scripts/fuzz.sh"),
        "properties": ("scripts/properties.sh",),
    }
    jobs = []
    for step in dict.fromkeys(value("STEPS", "").split() or commands):
        if step not in commands:
            raise UsageError(f"STEPS: there is no step {step}; the steps are: {' '.join(commands)}")
        name = f"{step} (compare its figures with their targets)" if step in MEASUREMENTS else step
        jobs.append(Job(name, commands[step], limit_seconds=None, shows_output=True))
    return jobs
