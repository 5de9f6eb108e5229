//! Changes the directories of a cluster that already runs the PBX. `holdfast migrate --from-links` turns the units'
//! `links` into `binds`, and `holdfast migrate --add` replicates further directories.
//!
//! A *link* is a symbolic link from one of the PBX's directories into the mount. A *bind* is a mount of the replicated
//! directory over a local one, on the active node. A node that still has a link at the path of a bind serves as before,
//! so the configuration is changed first, and each node's links are replaced afterwards.

use std::path::PathBuf;

use anyhow::{Result, ensure};
use holdfast_cluster::procedure::runner::{Action, Check, Effect, Procedure, Step};
use holdfast_cluster::procedure::session::Session;
use holdfast_cluster::procedure::{Context, Ended};
use holdfast_cluster::server::local_directories::{binds, list};
use holdfast_config::{Config, Unit, edit, text};
use holdfast_health::status::Key;
use holdfast_proto::setup::MigrateRequest;
use holdfast_system::escape;

use super::steps::{final_pass, on_peer, with_retries};
use super::{GUARDS_WITHIN, Job, NAME};
use crate::migrate::Data;
use crate::paths::list_paths;

/// The list of the added files must fit into one gRPC message.
const LISTED_BYTES_MAX: usize = 3 << 20;

/// Runs `holdfast migrate --from-links`. `discovered` has further directories of the PBX, which are imported unless the
/// cluster replicates them already. With `accept`, files that cannot be imported are left out.
pub(crate) fn convert_links(cx: &Context, discovered: Vec<PathBuf>, accept: bool) -> Result<Ended> {
    change(cx, discovered, accept, true)
}

/// Runs `holdfast migrate --add`. Each directory keeps its present contents under the bind. With `accept`, files that
/// cannot be imported are left out.
pub(crate) fn add_directories(cx: &Context, directories: Vec<PathBuf>, accept: bool) -> Result<Ended> {
    change(cx, directories, accept, false)
}

/// Returns true if a unit lists a directory under the key `links`.
pub(crate) fn lists_links(units: &[Unit]) -> bool {
    units.iter().any(|unit| !unit.links.is_empty())
}

fn ensure_addable(config: &Config, directories: &[PathBuf]) -> Result<()> {
    ensure!(
        !config.units.is_empty(),
        "the cluster has no PBX yet. Migrate it without --add"
    );
    ensure!(
        !lists_links(&config.units),
        "the cluster has links. Run `holdfast migrate --from-links` first"
    );
    for directory in directories {
        let name = escape::path(directory);
        ensure!(directory.is_dir(), "expected a directory; got {name}. Create it first");
        if let Some(bind) = binds(&config.units)
            .iter()
            .find(|bind| bind.starts_with(directory) && *bind != directory)
        {
            anyhow::bail!(
                "{name} contains {}, which is replicated. Name the other directories in it",
                escape::path(bind)
            );
        }
    }
    Ok(())
}

/// Plans and runs either command. `has_links` is true for `--from-links`.
fn change(cx: &Context, discovered: Vec<PathBuf>, accept: bool, has_links: bool) -> Result<Ended> {
    let session = Session::open(cx, NAME)?;
    if let Some(earlier) = session.undo_earlier::<Job>()? {
        let is_same = |job: &Job| {
            discovered
                .iter()
                .all(|directory| job.data.directories().contains(directory))
        };
        ensure!(
            has_links || is_same(&earlier.job()?),
            "another migration is unfinished. Run `holdfast procedure continue` first"
        );
        cx.say("Continuing the unfinished migration. Options do not change it.");
        return session.resume::<Job>(earlier);
    }
    let config = cx.config()?;
    if !has_links {
        ensure_addable(&config, &discovered)?;
    }
    let present = Vec::from_iter(binds(&config.units));
    let outside = discovered
        .into_iter()
        .filter(|directory| !directory.starts_with(&config.mount.path));
    let all = Data::Bound(present.clone()).with(outside.collect());
    let added = Data::Bound(all.besides(&present));
    if !has_links && added.directories().is_empty() {
        cx.say("The cluster replicates that already. Nothing was changed.");
        return Ok(Ended::Unchanged);
    }
    if has_links && !present.iter().any(|path| path.is_symlink()) && !lists_links(&config.units) {
        cx.say("The cluster has no links. Nothing was changed.");
        return Ok(Ended::Unchanged);
    }
    if !added.directories().is_empty() {
        cx.say(&format!(
            "The cluster also takes in {}.",
            list_paths(added.directories())
        ));
    }
    // The peers compare this list with their own directories, to find files that the new binds would hide.
    let mut files = if accept { Vec::new() } else { list(added.directories()) };
    if files.iter().map(|file| file.path.len() + 16).sum::<usize>() > LISTED_BYTES_MAX {
        cx.say(
            "WARNING: there are too many files to compare. Any that only another node has stay in its local directory.",
        );
        files.clear();
    }
    let request = MigrateRequest {
        text: edit::with_binds(&config.file, &text::read(&config.file)?, added.directories())?.0,
        files,
        ..MigrateRequest::default()
    };
    let mut job = Job::new(added, &config, request, true);
    job.discovered = job.data.directories().to_vec();
    job.accept = accept;
    job.is_conversion = true;
    if cx.is_dry_run {
        job.review_jobs(cx)?;
    }
    let names: Vec<_> = config.cluster.nodes.iter().map(|node| node.name.as_str()).collect();
    let procedure = procedure(&names, config.this, has_links);
    session.begin(procedure, job, GUARDS_WITHIN, Vec::new())
}

/// Returns the steps. `this` is this node's position in `names`.
pub fn procedure(names: &[&str], this: usize, has_links: bool) -> Procedure {
    let stop = vec![Key::Stop.to_string()];
    let is_active = Check::IsActive(names[this].to_owned());
    let start = Action::Release(stop.clone());
    let unlink = |node: usize| {
        Step::new(
            format!("Preparing the local directories of {}", names[node]),
            [Action::Unlink(node), Action::InstallJobs(node)],
        )
    };
    let [one, other] = [1, 2].map(|step| (this + step) % 3);
    let mut accepted: Vec<_> = (0..3).map(Check::AcceptsMigration).collect();
    accepted.extend([Check::AcceptsConfiguration, is_active.clone()]);
    let steps = vec![
        Step {
            guards: vec![is_active],
            ..Step::new("Importing further directories", [Action::Import, Action::Confirm])
        },
        super::own_jobs::guard_step(),
        Step {
            guards: accepted,
            evidence: Some(Check::PbxStopped),
            undo: vec![start.clone()],
            undo_evidence: Some(Check::Serving),
            effect: Effect::Stops,
            ..Step::new("Stopping the PBX", [Action::Give(stop)])
        },
        final_pass(),
        with_retries(Step {
            commits: Some(Check::HasBinds),
            ..Step::new("Configuring the binds", [Action::Configure])
        }),
        with_retries(Step::new("Ending the import", [Action::EndImport])),
        with_retries(unlink(this)),
        with_retries(Step {
            effect: Effect::Starts,
            ..Step::new("Starting the PBX", [start])
        }),
        on_peer(one, unlink(one)),
        on_peer(other, unlink(other)),
        Step::check_service(),
    ];
    Procedure::new(
        if has_links {
            "migrate --from-links"
        } else {
            "migrate --add"
        },
        &[Check::NoOtherProcedure, Check::NoMaintenance],
        steps,
    )
}
