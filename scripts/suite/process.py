"""Runs the command of one job in a process group of its own, and ends that group."""

import os
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Mapping
from contextlib import suppress

from job import Job, Result, judge

#: How long a job may clean up after SIGTERM, before it gets SIGKILL.
GRACE_SECONDS = 60


class Process:
    def __init__(self, job: Job, environment: Mapping[str, str]) -> None:
        self.job = job
        # The output goes to a file. A pipe would stay open for as long as any process of the job hangs.
        self.descriptor, path = tempfile.mkstemp(prefix="holdfast-job-")
        self.bytes_shown = 0
        self.started = time.monotonic()
        self.terminated: float | None = None
        self.has_timed_out = False
        try:
            with open(path, "ab") as output:
                self.child = subprocess.Popen(
                    job.command,
                    cwd=job.directory,
                    env={**environment, **job.environment},
                    stdin=subprocess.DEVNULL,
                    stdout=output,
                    stderr=output,
                    process_group=0,
                )
        finally:
            os.unlink(path)

    def terminate(self) -> None:
        if self.terminated is None:
            self.terminated = time.monotonic()
            self.signal(signal.SIGTERM)

    def signal(self, number: signal.Signals) -> None:
        with suppress(ProcessLookupError):
            os.killpg(self.child.pid, number)

    def poll(self) -> Result | None:
        """Enforces the time limit, and returns the result once the job has ended."""
        now = time.monotonic()
        # The child is not reaped yet, so that no other process group can get its id before the signal below.
        has_exited = os.waitid(os.P_PID, self.child.pid, os.WEXITED | os.WNOHANG | os.WNOWAIT) is not None
        if self.job.shows_output:
            self.show_new_output()
        if self.terminated is None and not has_exited:
            if self.job.limit_seconds is not None and now - self.started > self.job.limit_seconds:
                self.has_timed_out = True
                self.terminate()
            return None
        # A script ends at SIGTERM, while the programs that it has started still take their clusters down.
        if self.terminated is not None and now - self.terminated < GRACE_SECONDS and self.has_live_processes():
            return None
        self.signal(signal.SIGKILL)
        return self.result(now - self.started)

    def has_live_processes(self) -> bool:
        command = ["ps", "-e", "-o", "pgid=,stat="]
        lines = subprocess.run(command, capture_output=True, text=True, check=False).stdout.splitlines()
        processes = (line.split() for line in lines)
        return any(int(group) == self.child.pid and not state.startswith("Z") for group, state in processes)

    def result(self, seconds: float) -> Result:
        # A process that waits for a hung mount survives SIGKILL. It is left behind, so that the other jobs can run.
        exit_code = self.child.poll()
        output = self.read_output(0).decode(errors="replace")
        os.close(self.descriptor)
        if self.has_timed_out:
            output += f"\nThe job was ended at its time limit of {self.job.limit_seconds:.0f} s.\n"
        if exit_code is None or (self.terminated is not None and exit_code == 0):
            # A job that was told to end has not done all of its work, whatever its exit code says.
            exit_code = -signal.SIGTERM
        return judge(self.job, exit_code, output, seconds)

    def read_output(self, offset: int) -> bytes:
        return os.pread(self.descriptor, max(os.fstat(self.descriptor).st_size - offset, 0), offset)

    def show_new_output(self) -> None:
        output = self.read_output(self.bytes_shown)
        self.bytes_shown += len(output)
        # The terminal may be gone after SIGHUP, and the job must still be ended.
        with suppress(OSError):
            sys.stdout.buffer.write(output)
            sys.stdout.buffer.flush()
