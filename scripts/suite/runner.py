"""Runs a list of jobs, by these rules:

1. Jobs start in the order of the list, and only beside jobs of their own pool.
2. What a job needs runs first, alone and once. If that fails, the job does not run.
3. No job runs twice.
4. After the deadline nothing starts, and the running jobs finish.
5. After an interruption nothing starts, and the running jobs are ended. They get no result.
"""

import time
from collections.abc import Callable, Iterable, Mapping
from dataclasses import replace

from job import Job, Result, Verdict
from process import Process
from report import print_result, say

POLL_SECONDS = 0.05


class Runner:
    def __init__(self, environment: Mapping[str, str], deadline: float | None = None) -> None:
        """`deadline` is a value of `time.monotonic`."""
        self.environment = environment
        self.deadline = deadline
        self.is_interrupted = False
        #: Removes what a job may have left behind that failed or was ended.
        self.clean_up: Job | None = None
        #: Decides whether a job may start.
        self.may_start: Callable[[Job], bool] = lambda _job: True
        #: Gets each result, and decides whether a pass or a skip counts.
        self.accept: Callable[[Job, Result], bool] = lambda _job, _result: True
        #: The results of the listed jobs, and of the builds and checks that they needed, by name.
        self.results: dict[str, Result] = {}
        self.need_results: dict[str, Result] = {}
        self.running: list[Process] = []
        self.needs_clean_up = False

    def interrupt(self) -> None:
        """A signal handler may call this."""
        self.is_interrupted = True

    def has_stopped(self) -> bool:
        return self.is_interrupted or (self.deadline is not None and time.monotonic() >= self.deadline)

    def run(self, jobs: Iterable[Job]) -> None:
        try:
            for job in jobs:
                if self.has_stopped():
                    break
                self.start(job)
        except BaseException:
            # A fault of this program must not leave jobs running.
            self.interrupt()
            raise
        finally:
            self.wait_for_all()

    def start(self, job: Job) -> None:
        if job.skip_reason is not None:
            self.finish(job, Result(skips=(job.skip_reason,)))
            return
        if not self.may_start(job) or not all(self.provide(need) for need in job.needs):
            return
        self.wait_until(lambda: self.has_room_for(job))
        if self.has_stopped():
            return
        if job.shows_output:
            say(f"\n== {job.name}")
        self.running.append(Process(job, self.environment))

    def has_room_for(self, job: Job) -> bool:
        return len(self.running) < job.pool.size and all(other.job.pool == job.pool for other in self.running)

    def provide(self, need: Job) -> bool:
        """Runs a build or a check unless it has run already, and returns whether it has passed."""
        if need.name not in self.need_results:
            if not all(self.provide(earlier) for earlier in need.needs):
                return False
            self.wait_for_all()
            if self.has_stopped():
                return False
            say(f"\n== {need.name}")
            need = replace(need, shows_output=True)
            process = Process(need, self.environment)
            while (result := process.poll()) is None:
                if self.is_interrupted:
                    process.terminate()
                time.sleep(POLL_SECONDS)
            if self.is_interrupted:
                return False
            self.need_results[need.name] = result
            print_result(need, result)
        return self.need_results[need.name].verdict != Verdict.FAILED

    def wait_for_all(self) -> None:
        self.wait_until(lambda: not self.running)

    def wait_until(self, condition: Callable[[], bool]) -> None:
        while True:
            for process in list(self.running):
                self.poll(process)
            if self.needs_clean_up:
                self.run_clean_up()
            if condition():
                return
            time.sleep(POLL_SECONDS)

    def poll(self, process: Process) -> None:
        if self.is_interrupted:
            process.terminate()
        result = process.poll()
        if result is None:
            return
        self.running.remove(process)
        if result.verdict == Verdict.FAILED:
            self.needs_clean_up = True
        # A signal that is sent to all processes can reach a job before this program has told the job to end.
        if not self.is_interrupted or process.has_timed_out:
            self.finish(process.job, result)

    def finish(self, job: Job, result: Result) -> None:
        # A failure is always reported, because there may be no later call that would repeat it.
        if self.accept(job, result) or result.verdict == Verdict.FAILED:
            self.results[job.name] = result
            print_result(job, result)

    def run_clean_up(self) -> None:
        """The daemons of a test are not in its process group, and would use the processor during the next jobs."""
        self.needs_clean_up = False
        if self.clean_up is None:
            return
        process = Process(self.clean_up, self.environment)
        while (result := process.poll()) is None:
            time.sleep(POLL_SECONDS)
        if result.verdict == Verdict.FAILED:
            print_result(self.clean_up, result)
