//! `holdfast setup`: installs the first node of a new cluster, and enrols the other two. It interrupts nothing.

use std::ffi::OsString;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Result, anyhow, bail, ensure};
use holdfast_cluster::client::nodes::Nodes;
use holdfast_cluster::client::outcome::{State, Waiter};
use holdfast_cluster::procedure::files::Request;
use holdfast_cluster::procedure::record::Record;
use holdfast_cluster::procedure::runner::{Action, Check, Procedure, Step};
use holdfast_cluster::procedure::session::Session;
use holdfast_cluster::procedure::{Context, Ended, cluster, job};
use holdfast_cluster::server::files;
use holdfast_health::status::view::Cluster;
use holdfast_health::status::{Owner, words};
use holdfast_proto::control::SharedFile;
use holdfast_system::clock::Clock;
use serde::{Deserialize, Serialize};

use crate::authority::Authority;
use crate::enrolment::Server;
use crate::install;

pub const NAME: &str = "setup";
/// How long to wait until all nodes are ready. The first start of a profile's PBX creates its database.
const READY_WITHIN: Duration = Duration::from_secs(600);

#[derive(Serialize, Deserialize)]
pub struct Job {
    /// The files to install. They are not stored in the record, because they include keys and are not needed once
    /// they have been written.
    #[serde(skip)]
    files: Vec<SharedFile>,
    /// The paths of the files that did not exist before, which an undo removes.
    created: Vec<OsString>,
    /// How long the tokens for `holdfast join` are valid.
    expires: Duration,
}

/// Runs the setup. `expires` is the lifetime of the tokens with which the other servers join. `draft` returns the new
/// node's files, or none if they are installed already, and the path of the daemon's socket.
pub fn run(
    cx: &Context,
    expires: Duration,
    draft: impl FnOnce() -> Result<(Vec<SharedFile>, PathBuf)>,
) -> Result<Ended> {
    let into = cx.config_file.with_file_name("");
    // An earlier setup that has lost its terminal still waits for servers to join, with tokens that nobody can read any
    // more. Abort it, and wait until it has released its lock.
    let earlier = Record::read(&cx.files(NAME)).ok().flatten();
    if !cx.is_dry_run
        && earlier.is_some_and(|record| record.progress.is_committed && record.process.has_lost_terminal())
    {
        cx.files(NAME).ask(Request::Abort)?;
        drop(Session::open(cx, NAME)?);
    }
    let _install_lock = install::lock(&into)?;
    let session = Session::open(cx, NAME)?;
    session.undo_earlier::<Job>()?;
    let (files, socket) = draft()?;
    let job = Job {
        created: missing(cx, &files),
        files,
        expires,
    };
    let cx = Context { socket, ..cx.clone() };
    session.with(&cx).begin(procedure(), job, Duration::ZERO, Vec::new())
}

pub fn procedure() -> Procedure {
    let steps = vec![
        Step {
            guards: vec![Check::MachineIsReady],
            undo: vec![Action::RemoveFiles],
            commits: Some(Check::Installed),
            ..Step::new("Writing this node's configuration", [Action::WriteFiles])
        },
        Step::new("Starting the services", [Action::StartServices]),
        Step::until("Enrolling the other servers", [Action::Enrol], Check::Joined),
        Step {
            evidence: Some(Check::NodesReady),
            patience_s: READY_WITHIN.as_secs(),
            ..Step::new("Waiting until every node is ready", [])
        },
        Step::check_service(),
    ];
    Procedure::new(NAME, &[Check::NoOtherProcedure], steps)
}

impl job::Job for Job {
    const KEY: &str = "Setup";

    fn act(&mut self, cx: &Context, action: &Action, _: Option<Owner<'_>>) -> Result<()> {
        match action {
            Action::WriteFiles => self.write_files(cx),
            Action::RemoveFiles => remove_files(cx, &self.created),
            Action::StartServices => {
                install::offer_ports(&cx.config()?, |question| cx.agrees(question), &cx.show())?;
                install::start(&cx.config()?, false, false, &cx.show())
            }
            Action::Enrol => cx.unless_aborted(NAME, self.enrol(cx)),
            _ => bail!("setup has no action {action:?}"),
        }
    }

    fn check(&mut self, cx: &Context, check: &Check) -> Result<State> {
        match check {
            // The checks of the machine need the files in their place, so a dry run writes them and removes them again.
            // In a real run, `Action::WriteFiles` makes these checks.
            Check::MachineIsReady if cx.is_dry_run => {
                let examined = self.write_files(cx);
                remove_files(cx, &self.created)?;
                examined.map(|()| State::MET)
            }
            Check::MachineIsReady => Ok(State::MET),
            Check::Installed => Ok(State::once(cx.config_file.exists(), "the configuration is missing")),
            Check::Joined => cluster::judge(cx, have_joined),
            _ => bail!("setup has no check {check:?}"),
        }
    }
}

impl Job {
    fn write_files(&self, cx: &Context) -> Result<()> {
        let check = |config: &_| install::check_machine(config, &cx.show());
        install::write(&cx.config_file.with_file_name(""), &self.files, check).map(drop)
    }

    /// Prints a token for each node that does not answer, and serves their `holdfast join` until all nodes answer.
    async fn enrol(&self, cx: &Context) -> Result<()> {
        let config = &cx.config()?;
        let ca = cx.config_file.with_file_name("ca");
        let mut missing = Vec::new();
        for (index, node) in config.cluster.nodes.iter().enumerate() {
            if index != config.this && Nodes(config).status(index).await.is_err() {
                missing.push(node);
            }
        }
        let Some(first) = missing.first() else { return Ok(()) };
        ensure!(
            ca.exists() && !first.removed,
            "this cluster is set up already, but {} does not answer. Start it, or use `holdfast node replace`",
            first.name
        );
        ensure!(
            !cx.is_unattended,
            "{} has not joined. Run `holdfast setup` again for new tokens",
            first.name
        );
        let mut server = Server::open(config, Authority::load(&ca, Clock::read().now_unix_ms)?).await?;
        for node in missing {
            let token = server.invite(node, self.expires).encode();
            cx.say(&format!(
                "\nOn {} ({}), run:\n  holdfast join {token}",
                node.name, node.address
            ));
        }
        let lifetime = humantime::format_duration(self.expires);
        cx.say(&format!(
            "\nEach token works once, for {lifetime}, while this command runs."
        ));
        let show = cx.show();
        tokio::select! {
            failure = server.serve() => failure,
            waited = Waiter::new(self.expires).run(&config.socket, &show, have_joined) => {
                waited.map_err(|error| anyhow!("{error}\nThe tokens have expired. Run `holdfast setup` again for new ones. If a server has joined but does not answer, run `holdfast doctor` there."))
            }
        }
    }
}

/// Returns the paths of those files that do not exist next to the configuration.
pub fn missing(cx: &Context, files: &[SharedFile]) -> Vec<OsString> {
    let paths = files
        .iter()
        .map(|file| cx.config_file.with_file_name("").join(&file.path));
    paths.filter(|path| !path.exists()).map(OsString::from).collect()
}

pub(super) fn remove_files(cx: &Context, created: &[OsString]) -> Result<()> {
    files::remove(&cx.config_file.with_file_name(""), created)
}

fn have_joined(cluster: &Cluster<'_>) -> State {
    let unreachable: Vec<_> = cluster
        .nodes
        .iter()
        .filter(|node| !node.reachable)
        .map(|node| node.name)
        .collect();
    let names = words::list(&unreachable);
    State::once(unreachable.is_empty(), format!("no answer from {names} yet"))
}
