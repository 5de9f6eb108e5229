//! The part of a migration that concerns the site's own cron jobs, timers and backups. `crate::server::jobs` finds,
//! guards and copies them.

use anyhow::{Result, ensure};
use holdfast_cluster::client::block_on;
use holdfast_cluster::client::nodes::Nodes;
use holdfast_cluster::procedure::Context;
use holdfast_cluster::procedure::runner::{Action, Step};
use holdfast_config::binds::Mounts;
use holdfast_proto::setup::{Equipment, MigrateRequest};
use holdfast_system::escape;

use super::Job;
use crate::server::jobs::{self, Fate, Plan};

/// Not every backup is a job that can be recognized, so every migration says this.
const BACKUPS: &str = "An existing backup of this server's files will lose the PBX: --one-file-system skips the replicated \
                       directories, and a standby has only old files. Afterwards, run `holdfast backup setup`.";

/// What the operator reads above the jobs of each fate.
const HEADINGS: [(Fate, &str); 6] = [
    (Fate::Backup, "WARNING: that applies to these jobs:"),
    (
        Fate::Unrelated,
        "These jobs name no replicated directory, and stay as they are:",
    ),
    (
        Fate::Shared,
        "These jobs are installed on every server that can run the PBX, and run only on the active one:",
    ),
    (
        Fate::Local,
        "WARNING: these jobs are guarded on this server only, so they do not run at all while another server has the PBX:",
    ),
    (
        Fate::Unguardable,
        "WARNING: these jobs cannot be guarded. While this server is a standby, they find old or empty directories, so a \
         mirror deletes its copy of the PBX's files, and a dump overwrites the good one:",
    ),
    (
        Fate::Doubtful,
        "WARNING: these jobs stay as they are. If one reads the PBX's files, it finds old or empty directories while this \
         server is a standby, so a mirror deletes its copy of those files:",
    ),
];

pub(super) fn guard_step() -> Step {
    Step {
        undo: vec![Action::UnguardJobs],
        ..Step::new("Guarding the cron jobs and timers", [Action::GuardJobs])
    }
}

impl Job {
    /// Plans and lists what happens to the jobs. Each warning needs an answer, which `--yes` does not give.
    pub(super) fn review_jobs(&mut self, cx: &Context) -> Result<()> {
        let future = self.future_config(cx)?;
        let mut plan = Plan::new(&future, &[]);
        let is_answered = self.accept || cx.is_dry_run;
        let mut confirmed = Vec::new();
        for job in plan.verdicts.iter().filter(|job| job.fate == Fate::Doubtful) {
            let question = format!("{job}. Does this job use the PBX's files, so that it must not run on a standby?");
            if !is_answered && cx.ask(&question)? {
                confirmed.push(job.name.clone());
            }
        }
        if !confirmed.is_empty() {
            plan = Plan::new(&future, &confirmed);
        }
        cx.say(BACKUPS);
        for (fate, heading) in HEADINGS {
            let jobs = plan.verdicts.iter().filter(|job| job.fate == fate);
            let list = String::from_iter(jobs.map(|job| format!("\n  {job}")));
            if !list.is_empty() {
                cx.say(&format!("{heading}{list}"));
            }
        }
        let needs_answer = !is_answered && plan.verdicts.iter().any(|job| job.needs_answer);
        ensure!(
            !needs_answer || cx.ask("Do you accept those warnings about the jobs?")?,
            "the warnings about the jobs need your answer. Change or remove those jobs, or accept what the warnings say \
             with --accept; see \"Your own jobs\" in docs/migrate.md"
        );
        self.own_jobs = plan;
        Ok(())
    }

    pub(super) fn guard_jobs(&self, cx: &Context) -> Result<()> {
        self.own_jobs.apply()?;
        // No guarded job starts during the cut-over. One that runs already would see the directories being set aside.
        if let Some(device) = Mounts::read()?.device_at(&cx.config()?.mount.path)
            && !self.is_conversion
        {
            holdfast_system::jobs::end(device);
        }
        Ok(())
    }

    pub(super) fn install_jobs(&self, cx: &Context, node: usize) -> Result<()> {
        let config = cx.config()?;
        let jobs = jobs::export(&config);
        if node == config.this || jobs.is_empty() {
            return Ok(());
        }
        let request = MigrateRequest {
            text: self.text.clone(),
            equipment: Some(Equipment {
                jobs,
                ..Equipment::default()
            }),
            ..MigrateRequest::default()
        };
        let nodes = Nodes(&config);
        for note in block_on(nodes.provision(node, request))? {
            cx.say(&escape::printable(&format!("  {}: {note}", nodes.name(node))));
        }
        Ok(())
    }
}
