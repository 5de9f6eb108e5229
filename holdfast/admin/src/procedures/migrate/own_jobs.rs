//! The part of a migration that concerns the site's own cron jobs, timers and backups. `holdfast_host::jobs` finds,
//! guards and copies them.

use anyhow::{Result, ensure};
use holdfast_config::binds::Mounts;
use holdfast_host::jobs::{self, Plan};
use holdfast_proto::setup::{Equipment, MigrateRequest};

use super::Job;
use crate::client::block_on;
use crate::escape;
use crate::nodes::Nodes;
use crate::procedures::Context;
use crate::runner::{Action, Step};

/// Not every backup is a job that can be recognized, so every migration says this.
const BACKUPS: &str = "An existing backup of this server's files will lose the PBX: --one-file-system skips the replicated \
                       directories, and a standby has only old files. Afterwards, run `holdfast backup setup`.";

pub(super) fn guard_step() -> Step {
    Step {
        undo: vec![Action::UnguardJobs],
        ..Step::new("Guarding the cron jobs and timers", [Action::GuardJobs])
    }
}

impl Job {
    /// Plans and lists what happens to the jobs. One that cannot be guarded needs an answer, which `--yes` does not give.
    pub(super) fn review_jobs(&mut self, cx: &Context<'_>) -> Result<()> {
        let plan = Plan::new(&self.future_config(cx)?);
        cx.say(BACKUPS);
        for (heading, names) in [
            ("WARNING: that applies to these jobs:", &plan.backups),
            (
                "These jobs are installed on every server that can run the PBX, and run only on the active one:",
                &plan.guarded,
            ),
            (
                "WARNING: these jobs cannot be guarded, so they would work on stale files while this server is a standby:",
                &plan.unguarded,
            ),
        ] {
            if !names.is_empty() {
                cx.say(&format!("{heading}\n  {}", names.join("\n  ")));
            }
        }
        let needs_answer = !(plan.unguarded.is_empty() || self.accept || cx.is_dry_run);
        ensure!(
            !needs_answer || (!cx.is_unattended && cx.console.confirm("Leave those jobs as they are?")?),
            "some jobs cannot be guarded. Change or remove them, or leave them as they are with --accept; see \"Your own \
             jobs\" in docs/migrate.md"
        );
        self.own_jobs = plan;
        Ok(())
    }

    pub(super) fn guard_jobs(&self, cx: &Context<'_>) -> Result<()> {
        self.own_jobs.apply()?;
        // No guarded job starts during the cut-over. One that runs already would see the directories being set aside.
        if let Some(device) = Mounts::read()?.device_at(&cx.config()?.mount.path)
            && self.has_old_pbx()
        {
            holdfast_system::jobs::end(device);
        }
        Ok(())
    }

    pub(super) fn install_jobs(&self, cx: &Context<'_>, node: usize) -> Result<()> {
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
        for note in block_on(nodes.equip(node, request))? {
            cx.say(&escape::printable(&format!("  {}: {note}", nodes.name(node))));
        }
        Ok(())
    }
}
