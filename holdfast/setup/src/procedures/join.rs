//! `holdfast join` of a replacement: installs the files that the cluster has given it, and starts the node. It
//! interrupts nothing.

use std::ffi::OsString;

use anyhow::{Context as _, Result, bail, ensure};
use holdfast_cluster::client::outcome::State;
use holdfast_cluster::procedure::runner::{Action, Check, Procedure, Step};
use holdfast_cluster::procedure::session::Session;
use holdfast_cluster::procedure::{Context, Ended, job};
use holdfast_cluster::server::backup_key;
use holdfast_health::status::Owner;
use holdfast_proto::control::SharedFile;
use holdfast_system::escape;
use serde::{Deserialize, Serialize};

use super::setup;
use crate::install;
use crate::server::migration;

pub const NAME: &str = "join";
/// This file next to the configuration lets the machine repeat its requests until it has started.
pub(crate) const KEY_FILE: &str = "join.key";

#[derive(Default, Serialize, Deserialize)]
pub struct Job {
    node: String,
    /// The files to install. They are not stored in the record, because they include keys and are not needed once
    /// they have been written.
    #[serde(skip)]
    files: Vec<SharedFile>,
    /// The paths of the files that did not exist before, which an undo removes.
    created: Vec<OsString>,
    pub with_backups: bool,
    /// The services are not started, because the operator will do that.
    pub no_start: bool,
}

pub fn procedure() -> Procedure {
    let steps = vec![
        Step {
            undo: vec![Action::RemoveFiles],
            commits: Some(Check::Installed),
            ..Step::new("Writing this node's configuration", [Action::WriteFiles])
        },
        Step::new("Fetching the PBX's files", [Action::Provision(0)]),
        Step::new("Starting the services", [Action::StartServices, Action::RemoveJoinKey]),
    ];
    Procedure::new(NAME, &[], steps)
}

impl job::Job for Job {
    const KEY: &str = "Join";

    #[expect(clippy::disallowed_methods, reason = "the key is in root's configuration")]
    fn act(&mut self, cx: &Context, action: &Action, _: Option<Owner<'_>>) -> Result<()> {
        let into = cx.config_file.with_file_name("");
        match action {
            Action::WriteFiles => install::write(&into, &self.files, |config| {
                let found = &config.cluster.nodes[config.this].name;
                let into = escape::path(&into);
                ensure!(
                    *found == self.node,
                    "{into} has the files of {found}. Move them away first"
                );
                migration::adopt(config)
            })
            .map(drop),
            Action::RemoveFiles => setup::remove_files(cx, &self.created),
            Action::Provision(_) => {
                install::provision(&cx.config()?, true)
                    .iter()
                    .for_each(|note| cx.say(note));
                Ok(())
            }
            Action::StartServices => {
                let config = cx.config()?;
                let cluster = &config.cluster.name;
                let into = escape::path(cx.config_file.parent().unwrap_or(&into));
                cx.say(&format!(
                    "{} of cluster {cluster}: the configuration is in {into}",
                    self.node
                ));
                install::offer_ports(&config, |question| cx.agrees(question), &cx.show())?;
                install::start(&config, self.with_backups, self.no_start, &cx.show())
            }
            Action::RemoveJoinKey if !into.join(KEY_FILE).exists() => Ok(()),
            Action::RemoveJoinKey => std::fs::remove_file(into.join(KEY_FILE)).context("removing join.key"),
            _ => bail!("a join has no action {action:?}"),
        }
    }

    fn check(&mut self, cx: &Context, check: &Check) -> Result<State> {
        ensure!(*check == Check::Installed, "a join has no check {check:?}");
        Ok(State::once(cx.config_file.exists(), "the configuration is missing"))
    }
}

impl Job {
    /// Creates the job for the node of this name. `files` is empty if an earlier command has written them.
    pub fn new(node: &str, files: Vec<SharedFile>) -> Self {
        Self {
            node: node.to_owned(),
            files,
            ..Self::default()
        }
    }

    pub fn run(mut self, cx: &Context) -> Result<Ended> {
        let session = Session::open(cx, NAME)?;
        session.undo_earlier::<Job>()?;
        for file in &mut self.files {
            let own = escape::path(&file.path);
            if backup_key::yield_to_own(file) {
                cx.say(&format!(
                    "This server keeps its own {own}. The cluster's, for the backups, becomes {}, which status reports.",
                    escape::path(&file.path)
                ));
            }
        }
        self.created = setup::missing(cx, &self.files);
        session.begin(procedure(), self, std::time::Duration::ZERO, Vec::new())
    }
}
