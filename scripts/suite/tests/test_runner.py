"""Runs small shell commands as jobs, in a Git repository of their own."""

import contextlib
import io
import os
import subprocess
import tempfile
import time
import unittest
from dataclasses import replace
from pathlib import Path

import dependencies
from job import Job, Pool
from main import describe, environment_of_jobs, run_all
from options import read_options
from programs import Program, UsageError, by_title, read_list, require_built_in
from resume import resume, shard_of
from runner import Runner
from sources import Snapshot, Sources
from verdicts import Verdicts

CHECKOUT = Path("../..").resolve()
ONE_PASSED = "echo 'test result: ok. 1 passed; 0 failed; 0 ignored;'"


class Suite(unittest.TestCase):
    def setUp(self):
        self.outside = Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.root = self.outside / "checkout"
        subprocess.run(["git", "init", "--quiet", self.root], check=True)
        (self.root / "code").write_text("first")
        (self.root / "manual").write_text("first")
        self.enterContext(contextlib.redirect_stdout(io.TextIOWrapper(io.BytesIO())))

    def job(self, name, script="true", **fields):
        command = ("sh", "-c", f"echo {name} >>started; {script}")
        job = Job(name, command, 60, directory=self.outside, sources=Sources(without=("manual",)))
        return replace(job, **fields)

    def call(self, jobs, runner=None):
        """Does what one call of `make test-all` does. Afterwards, `started` has the jobs that it started."""
        (self.outside / "started").write_text("")
        self.runner = runner or Runner(os.environ)
        verdicts = Verdicts(self.outside / "verdicts", Snapshot(self.root), lambda job: str(job.command))
        with verdicts.file:
            verdicts.load()
            summary = resume(self.runner, jobs, verdicts)
        self.started = (self.outside / "started").read_text().split()
        return summary

    def test_a_later_call_runs_only_what_has_not_passed(self):
        jobs = [self.job("good"), self.job("bad", "false"), self.job("absent", "echo 'skipped: no browser'")]
        for expected in (["good", "bad", "absent"], ["bad", "absent"]):
            summary = self.call(jobs)
            self.assertEqual(self.started, expected)
            self.assertEqual((summary.totals(), summary.exit_code()), ("1 passed, 1 failed, 1 skipped", 1))
            self.assertIn("skipped: absent: no browser", summary.lines())

    def test_a_verdict_outlasts_a_commit_and_other_files_but_no_change_of_its_sources(self):
        jobs = [self.job("test")]
        self.call(jobs)
        (self.root / "manual").write_text("second")
        git = ["git", "-C", self.root, "-c", "user.name=Test", "-c", "user.email=test@example.org"]
        subprocess.run([*git, "add", "."], check=True)
        subprocess.run([*git, "commit", "--quiet", "--no-gpg-sign", "--no-verify", "--message", "Test"], check=True)
        self.call(jobs)
        self.assertEqual(self.started, [])
        code = self.root / "code"
        for change in (lambda: code.write_text("other"), lambda: code.chmod(0o755), (self.root / "new").touch, code.unlink):
            change()
            self.call(jobs)
            self.assertEqual(self.started, ["test"])

    def test_a_job_whose_sources_change_during_the_call_gets_no_verdict(self):
        edit = "echo other >checkout/code; printf first >checkout/code; touch --date=yesterday checkout/code"
        summary = self.call([self.job("edits", edit), self.job("next"), self.job("last")])
        self.assertEqual((summary.remaining, summary.exit_code()), (["edits", "next", "last"], 3))
        self.assertNotIn("last", self.started)

    def test_a_pass_after_a_failure_with_the_same_sources_is_unstable(self):
        jobs = [self.job("flaky", "echo the cause; test -e marker || ! touch marker")]
        self.assertEqual(self.call(jobs).unstable, [])
        self.assertEqual(self.started, ["flaky"])
        for _ in range(2):
            summary = self.call(jobs)
            self.assertEqual((summary.unstable, summary.exit_code()), (["flaky"], 0))
        self.assertIn("the cause", summary.logs["flaky"].read_text())
        (self.root / "code").write_text("fixed")
        self.assertEqual(self.call(jobs).unstable, [])

    def test_a_job_that_always_has_a_skip_can_be_unstable(self):
        jobs = [self.job("flaky", "echo 'skipped: why'; test -e marker || ! touch marker")]
        self.call(jobs)
        self.assertEqual(self.call(jobs).unstable, ["flaky"])

    def test_a_property_test_that_writes_its_seed_fails_and_voids_no_other_verdict(self):
        write_seed = "mkdir -p checkout/proptest-regressions; echo seed >>checkout/proptest-regressions/lib.txt; false"
        jobs = [self.job("first"), self.job("property", write_seed, sources=Sources()), self.job("last")]
        self.assertEqual(self.call(jobs).totals(), "2 passed, 1 failed, 0 skipped")
        self.call(jobs)
        self.assertEqual(self.started, ["property"])

    def test_a_seed_beside_its_test_is_no_change_of_the_sources_but_a_module_named_regressions_is(self):
        jobs = [self.job("property", "touch checkout/log_crash.proptest-regressions; false"), self.job("last")]
        summary = self.call(jobs)
        self.assertEqual((summary.totals(), list(summary.logs)), ("1 passed, 1 failed, 0 skipped", ["property"]))
        self.assertTrue(jobs[0].sources.has("storage/src/regressions/mod.rs"))

    def test_a_failure_is_reported_although_the_sources_have_changed(self):
        self.assertEqual(self.call([self.job("edits", "touch checkout/core; false")]).exit_code(), 1)

    def test_a_file_that_was_replaced_by_an_older_one_looks_new_to_cargo(self):
        began = time.time()
        os.utime(self.root / "code", (1, 1))
        self.call([self.job("test")])
        self.assertGreater((self.root / "code").stat().st_mtime, began - 1)

    def test_the_files_of_a_moved_directory_look_new_to_cargo_once(self):
        (self.outside / "older/module").mkdir(parents=True)
        (self.outside / "older/module/code").write_text("older")
        time.sleep(1.1)
        (self.outside / "older").rename(self.root / "src")
        moved = (self.root / "src").stat().st_ctime_ns
        files = Snapshot(self.root).files
        self.assertGreaterEqual((self.root / "src/module/code").stat().st_mtime_ns, moved)
        self.assertLess((self.root / "code").stat().st_mtime_ns, moved)
        self.assertEqual(Snapshot(self.root).files, files)

    def test_an_archive_that_is_unpacked_in_another_repository_is_refused(self):
        (self.root / ".gitignore").write_text("*")
        (self.root / "unpacked").mkdir()
        with self.assertRaises(subprocess.CalledProcessError):
            Snapshot(self.root / "unpacked")

    def test_verdicts_inside_the_checkout_are_refused(self):
        with contextlib.chdir(self.root), self.assertRaisesRegex(UsageError, "VERDICTS must"):
            run_all(Runner(os.environ), read_options({}), self.root / "target", Path("verdicts"))

    def test_the_options_of_make_reach_no_job(self):
        outer = subprocess.run(
            ["make", "--silent", "--ignore-errors", "--file=-", "ONLY=outer"],
            input="all:; env -0",
            capture_output=True,
            text=True,
            check=True,
        )
        variables = dict(entry.split("=", 1) for entry in outer.stdout.split("\0")[:-1])
        (self.outside / "Makefile").write_text("fails:; false\nlacks:; test -z '$(ONLY)'\n")
        jobs = [self.job("fails", "make fails"), self.job("lacks", "make lacks")]
        summary = self.call(jobs, Runner(environment_of_jobs(variables, "all")))
        self.assertEqual([result.verdict for result in summary.results.values()], ["failed", "passed"])

    def test_a_variable_that_changes_the_packaged_build_changes_the_key(self):
        job = self.job("test")
        self.assertNotEqual(describe(job, {"CARGO_PROFILE_DIST_LTO": "off"}, self.root), describe(job, {}, self.root))

    def test_two_programs_with_one_title_are_refused(self):
        programs = [Program("core: test all", Path(package, "core"), f"all-{package}") for package in ("a", "b")]
        with self.assertRaisesRegex(UsageError, "a/core and b/core"):
            by_title(programs)

    def test_a_build_for_a_named_target_is_refused(self):
        require_built_in(self.root, [Program("title", self.root, f"{self.root}/debug/build/all")])
        with self.assertRaisesRegex(UsageError, "build.target"):
            require_built_in(self.root, [Program("title", self.root, f"{self.root}/x86_64-unknown-linux-gnu/debug/build/all")])

    def test_an_interruption_keeps_the_verdicts_and_gives_the_running_job_none(self):
        slow = "test -e marker || { touch marker; trap 'exit 0' TERM; sleep 60 & wait; }"
        jobs = [self.job("first"), self.job("slow", slow), self.job("last")]
        runner = Runner(os.environ)
        runner.clean_up = self.job("clean-up")
        poll = runner.poll

        def interrupt_the_slow_job(process):
            if (self.outside / "marker").exists():
                runner.interrupt()
            poll(process)

        runner.poll = interrupt_the_slow_job
        self.assertEqual(self.call(jobs, runner).totals(), "1 passed, 0 failed, 0 skipped, 2 remaining")
        self.assertEqual(self.started, ["first", "slow", "clean-up"])
        summary = self.call(jobs)
        self.assertEqual((self.started, summary.unstable, summary.exit_code()), (["slow", "last"], [], 0))

    def test_nothing_starts_after_the_deadline_and_a_saved_failure_still_counts(self):
        self.call([self.job("bad", "false")])
        summary = self.call([self.job("bad", "false"), self.job("new")], Runner(os.environ, time.monotonic()))
        self.assertEqual((self.started, summary.totals()), ([], "0 passed, 1 failed, 0 skipped, 1 remaining"))

    def test_the_job_that_has_waited_longest_goes_first(self):
        jobs = [self.job(name) for name in "abc"]
        self.call(jobs[1:2])
        self.call(jobs[:1])
        (self.root / "code").write_text("other")
        self.call(jobs)
        self.assertEqual(self.started, ["c", "b", "a"])

    def test_a_job_fails_at_its_time_limit_and_its_children_end(self):
        hangs = self.job("hangs", "trap 'exit 0' TERM; sleep 60 & echo $! >child; wait", limit_seconds=2)
        summary = self.call([hangs, self.job("next")])
        self.assertEqual(summary.totals(), "1 passed, 1 failed, 0 skipped")
        child = (self.outside / "child").read_text().strip()
        state = subprocess.run(["ps", "-o", "stat=", "-p", child], capture_output=True, text=True, check=False).stdout
        self.assertIn(state[:1], ("", "Z"))

    def test_a_build_runs_once_and_only_when_needed_and_its_failure_holds_its_jobs_back(self):
        build = self.job("build")
        broken = self.job("broken", "false")
        jobs = [self.job("a", needs=(build,)), self.job("b", needs=(broken,)), self.job("c", needs=(build,))]
        self.assertEqual(self.call(jobs).remaining, ["b"])
        self.assertEqual(self.started, ["build", "a", "broken", "c"])
        self.call(jobs)
        self.assertEqual(self.started, ["broken"])

    def test_only_jobs_of_one_pool_run_at_the_same_time(self):
        pair = Pool("pair", 2)
        meet = "touch {0}.runs; until test -e {1}.met -o -e {1}.runs; do sleep 0.05; done; touch {0}.met; sleep 0.3; rm {0}.runs"
        jobs = [
            self.job("a", meet.format("a", "b"), pool=pair),
            self.job("b", meet.format("b", "a"), pool=pair),
            self.job("alone", "touch alone.runs; sleep 0.3; test ! -e a.runs -a ! -e b.runs && rm alone.runs"),
            self.job("c", "test ! -e alone.runs", pool=pair),
        ]
        self.assertEqual(self.call(jobs).totals(), "4 passed, 0 failed, 0 skipped")

    def test_a_skip_is_no_pass_and_fails_a_strict_call(self):
        summary = self.call([self.job("skips", f"echo 'skipped: why'; {ONE_PASSED}", is_test_program=True)])
        self.assertEqual((summary.totals(), summary.exit_code()), ("0 passed, 0 failed, 1 skipped", 0))
        summary.is_strict = True
        self.assertEqual((summary.totals(), summary.exit_code()), ("0 passed, 1 failed, 0 skipped", 1))

    def test_a_missing_test_a_crash_and_an_early_exit_are_failures(self):
        missing = self.job("missing", "echo 'test result: ok. 0 passed; 0 failed;'", is_test_program=True)
        exits = self.job("exits", is_test_program=True)
        summary = self.call([missing, self.job("crashes", f"{ONE_PASSED}; kill -KILL $$"), exits])
        self.assertEqual(summary.count_failed(), 3)

    def test_the_result_of_a_copy_of_the_program_hides_no_early_exit(self):
        copy_has_ended = f"echo 'running 2 tests'; echo 'running 1 test'; {ONE_PASSED}"
        exits = self.job("exits", copy_has_ended, is_test_program=True)
        ends = self.job("ends", f"{copy_has_ended}; {ONE_PASSED}", is_test_program=True)
        self.assertEqual([result.verdict for result in self.call([exits, ends]).results.values()], ["failed", "passed"])

    def test_a_torn_line_costs_only_its_own_verdict(self):
        jobs = [self.job("a"), self.job("b")]
        self.call(jobs)
        file = self.outside / "verdicts/verdicts.jsonl"
        file.write_bytes(file.read_bytes()[:-9])
        for expected in (["b"], []):
            self.call(jobs)
            self.assertEqual(self.started, expected)

    def test_the_shards_divide_the_jobs_and_keep_a_group_together(self):
        self.assertEqual({shard_of(self.job(f"job-{number}"), 4) for number in range(40)}, {1, 2, 3, 4})
        self.assertEqual(len({shard_of(self.job(f"job-{number}", shard_group="g"), 4) for number in range(40)}), 1)

    def test_bad_variables_and_lists_are_refused(self):
        for name, value in (("SHARD", "0/4"), ("SHARD", "5/4"), ("SHARD", "2"), ("MINUTES", "1h"), ("JOBS", "0")):
            with self.assertRaisesRegex(UsageError, name):
                read_options({name: value})
        file = self.outside / "list.txt"
        file.write_text("# A comment\nvip::b\nvip::\n")
        self.assertEqual(read_list(file, ["lab::a", "vip::a", "vip::b"]), ["vip::b", "vip::a"])
        with self.assertRaisesRegex(UsageError, "list.txt:2: there is no cluster test named vip::b"):
            read_list(file, ["vip::a"])

    def test_a_cluster_test_depends_on_the_modules_and_pages_that_it_uses(self):
        with contextlib.chdir(CHECKOUT):
            stores = dependencies.of_cluster_test("versions::released_store::any")
            failover = dependencies.of_cluster_test("failover::any")
            guides = dependencies.of_cluster_test("administration::guides::any")
            layers = dependencies.of_cluster_test("layers::any")
        for path in ("storage/src/lib.rs", "tests/src/lab/mod.rs", "tests/tests/common/mod.rs", "tests/tests/failover/mod.rs"):
            self.assertTrue(failover.has(path), path)
        self.assertTrue(stores.has("tests/tests/recordings/mod.rs"))
        self.assertTrue(guides.has("docs/install.md"))
        self.assertTrue(layers.has("tests/tests/vip/mod.rs"))
        self.assertFalse(failover.has("docs/install.md"))
        self.assertFalse(failover.has("tests/tests/monitoring/page.rs"))
