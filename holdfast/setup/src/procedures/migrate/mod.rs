//! `holdfast migrate`: takes a running PBX into the cluster.
//!
//! This file plans a migration, `steps` has the order of its steps, and `job` does the work. The *cut-over* is the part
//! in which the PBX is stopped and its old directories are renamed.

mod conversion;
mod job;
mod late_classes;
mod own_jobs;
mod steps;

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Result, anyhow, ensure};
use holdfast_config::{Config, UnitControl};
use holdfast_proto::setup::MigrateRequest;
use holdfast_system::escape;

use crate::paths::list_paths;
use crate::server::comparison;

pub use self::conversion::procedure as conversion;
pub(crate) use self::conversion::{add_directories, convert_links, lists_links};
pub use self::job::Job;
pub use self::steps::Plan;
use crate::migrate::old_pbx::OldPbx;
use crate::migrate::{Data, Stage};
use holdfast_cluster::procedure::session::Session;
use holdfast_cluster::procedure::{Context, Ended, cluster};

pub const NAME: &str = "migrate";
/// How long to wait for the guards. A standby may be catching up, or a job may have a file open for a moment.
const GUARDS_WITHIN: Duration = Duration::from_secs(3);

pub struct Migration<'a> {
    pub data: &'a Data,
    /// Returns the further directories that the PBX's own settings name.
    pub discover: &'a dyn Fn() -> Result<Vec<PathBuf>>,
    /// Returns this node's future configuration and the profile's files. It may ask the operator.
    pub request: &'a dyn Fn(&Data) -> Result<MigrateRequest>,
    /// This node's configuration with the classes that it lacks and with `new_timeout`, if that changes it.
    pub with_classes: Option<String>,
    /// The election timeout that suits this PBX better than the present one.
    pub new_timeout: Option<Duration>,
    /// The operator's shell commands that stop and start the PBX as it runs before the migration.
    pub stop: Option<&'a str>,
    pub start: Option<&'a str>,
    /// Files that cannot be imported are left out.
    pub accept: bool,
}

impl Migration<'_> {
    pub fn run(&self, cx: &Context) -> Result<Ended> {
        let session = Session::open(cx, NAME)?;
        let data = self.data;
        // An unfinished migration that cannot be undone is continued instead of beginning a new one.
        if let Some(earlier) = session.undo_earlier::<Job>()? {
            let job: Job = earlier.job()?;
            let begun = job.data.besides(&job.discovered);
            ensure!(
                job.is_conversion || (!cx.is_dry_run && begun == data.directories()),
                "the migration of {} is unfinished. Run `holdfast procedure continue`, or repeat the command with the same directories",
                list_paths(&begun)
            );
            cx.say("Continuing the unfinished migration. Options do not change it.");
            return session.resume::<Job>(earlier);
        }
        let config = cx.config()?;
        if stage(&config, data)? == Stage::Finished {
            let name = list_paths(data.directories());
            cx.say(&match session.has_waited {
                true => format!("The migration of {name} has ended; see `holdfast status`."),
                false => format!("The cluster already has {name}. Nothing was changed."),
            });
            return Ok(Ended::Unchanged);
        }
        let data = &data.with((self.discover)()?);
        let request = (self.request)(data)?;
        let mut job = Job::new(data.clone(), &config, request, cx.is_confirmed || cx.is_dry_run);
        job.accept = self.accept;
        job.with_classes = self.with_classes.clone();
        job.awaits_prerequisites = [true; 3];
        job.discovered = data.besides(self.data.directories());
        cx.say(&format!("The cluster takes in {}.", list_paths(data.directories())));
        let mut found = self.survey(&config, &mut job)?;
        if cx.is_dry_run {
            job.show_consequences(cx)?;
            job.review_jobs(cx)?;
            found.extend(job.failing_probe(cx)?);
        }
        let nodes = cluster::observe_all(cx)?;
        let plan = Plan {
            names: config.cluster.nodes.iter().map(|node| node.name.as_str()).collect(),
            this: config.this,
            adds_classes: self.with_classes.is_some(),
            new_timeout: self.new_timeout,
            moves_mount: matches!(data, Data::Mounted(_)),
            outdated: (0..3).filter(|&node| nodes[node].outdated.is_some()).collect(),
            starts_pbx: job.old.was_running(),
        };
        session.begin(plan.procedure(), job, GUARDS_WITHIN, found)
    }

    /// Examines the running PBX and the owners of its data, stores the results in `job`, and returns the obstacles
    /// found.
    fn survey(&self, config: &Config, job: &mut Job) -> Result<Vec<String>> {
        let directories = &job.data.directories().to_vec();
        let mut found = Vec::new();
        if config.never_serves() {
            found.push("this node has priority 0. Run the command on the server that runs the PBX".to_owned());
        }
        let units = holdfast_config::parse_without_keys(&config.file, &job.text)?.units;
        match OldPbx::survey(&units, directories, (self.stop, self.start)) {
            Ok(old) => job.old = old,
            Err(error) => {
                job.old = OldPbx::unknown();
                found.push(format!("{error:#}"));
            }
        }
        // The nodes must have the same ids for the owners of the data, unless the whole PBX runs in containers. The ids
        // in a container have nothing to do with the names on its host.
        if units
            .iter()
            .any(|unit| !matches!(unit.control, UnitControl::Compose(_)))
        {
            match comparison::owners(directories) {
                Ok(accounts) => job.accounts = accounts,
                Err(error) => found.push(format!("{error:#}")),
            }
        }
        Ok(found)
    }
}

/// Returns the stage at which a migration without a record begins.
fn stage(config: &Config, data: &Data) -> Result<Stage> {
    // Release 0.2.0 kept no record, only this file. The old data may be set aside already, so nothing may be imported.
    let marker = config.file.with_file_name("migrating");
    ensure!(
        !marker.exists(),
        "release 0.2.0 has left a migration unfinished. Finish it with release 0.5.0, or delete {} if you have undone \
         it. Nothing was changed",
        escape::path(&marker)
    );
    let stage = data.facts(config).stage();
    stage.map_err(|why| anyhow!("cannot migrate {}: {why}", list_paths(data.directories())))
}
