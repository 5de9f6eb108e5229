//! `holdfast recordings`: lists, verifies, repairs, restores and purges the files in the class `recordings`.
//!
//! A *seal* is the hash of a closed recording. A *kept version* is the previous content of a recording that was
//! truncated, replaced or deleted. An *archived copy* is one that was uploaded to the configured archive. The functions
//! for the subcommands return false if they have reported a failure, which gives the exit code 1.

pub(crate) mod new_file;
mod restore;
pub mod retention;
pub mod take_over;
mod text;

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use bytes::Bytes;
use clap::{Args, Subcommand};
use holdfast_cluster::client::{ANSWER_WITHIN, Daemon, block_on};
use holdfast_cluster::error::{Error, Result};
use holdfast_cluster::terminal::output::{Reader, complain, print};
use holdfast_cluster::terminal::target::Target;
use holdfast_config::binds::Mounts;
use holdfast_health::status::words;
use holdfast_proto::control::{NodeStatusRequest, Role};
use holdfast_proto::recordings::recordings_client::RecordingsClient;
use holdfast_proto::recordings::retention_client::RetentionClient;
use holdfast_proto::recordings::{HoldRequest, Item, ListRequest, PurgeRequest, ReindexRequest, RepairRequest, State};
use holdfast_system::escape;
use tonic::transport::Channel;
use tonic::{Response, Status, Streaming};

use text::Listing;

#[derive(Args)]
pub struct Selection {
    /// Files or directories on the mount of the active node [default: the whole mount]
    #[arg(value_name = "PATH")]
    paths: Vec<PathBuf>,
    /// Also show the archived copies of a file's earlier content
    #[arg(long)]
    all: bool,
    /// Print one JSON document instead of text
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    target: Target,
}

#[derive(Args)]
pub struct Hold {
    /// Files or directories on the mount of the active node; the files may be only in the archive
    #[arg(value_name = "PATH", required = true)]
    paths: Vec<PathBuf>,
    /// The reason of the hold, such as the number of a case. It is recorded in the event history
    #[arg(long, value_name = "TEXT")]
    reason: String,
    #[command(flatten)]
    target: Target,
}

#[derive(Args)]
pub struct Repair {
    /// Files or directories on the mount of the active node [default: the whole mount]
    #[arg(value_name = "PATH")]
    paths: Vec<PathBuf>,
    /// Only show what would be changed
    #[arg(long)]
    dry_run: bool,
    /// Write the original headers back. This needs a PATH
    #[arg(long, requires = "paths")]
    undo: bool,
    #[command(flatten)]
    target: Target,
}

#[derive(Args)]
pub struct Purge {
    /// Files or directories on the mount of the active node; they need not exist any more
    #[arg(value_name = "PATH", required = true)]
    paths: Vec<PathBuf>,
    /// Remove them
    #[arg(long)]
    yes: bool,
    /// Remove only the content with this id, as `holdfast recordings list --all` shows it
    #[arg(long, conflicts_with = "all")]
    id: Option<String>,
    /// If several recordings have had the name: all of them
    #[arg(long)]
    all: bool,
    /// Leave the copies in earlier archives that cannot be reached, and those that an unreadable index hides
    #[arg(long)]
    forget_unreachable: bool,
    #[command(flatten)]
    target: Target,
}

#[derive(Subcommand)]
pub enum Recordings {
    /// Show the size, duration, state and seal of each recording, and the kept versions
    #[command(
        after_help = "Examples:\n  holdfast recordings list\n  holdfast recordings list --json /srv/holdfast/recordings"
    )]
    List(Selection),
    /// Read each recording and compare it with its seal
    ///
    /// A recording that has no seal is shown, but is not a failure.
    ///
    /// Exit code: 0 everything matches, 1 something differs or cannot be read, 2 the daemon could not be asked.
    #[command(after_help = "Examples:\n  holdfast recordings verify\n  holdfast recordings verify --archive")]
    Verify {
        #[command(flatten)]
        selection: Selection,
        /// Also download the archived copies and compare them
        #[arg(long)]
        archive: bool,
    },
    /// Correct the sizes in the headers of interrupted WAV files, and seal them
    ///
    /// The audio is never changed, and the original header is kept. Open files and other formats are left alone.
    #[command(after_help = "\
Examples:
  holdfast recordings repair
  holdfast recordings repair /srv/holdfast/recordings/call.wav")]
    Repair(Repair),
    /// Bring back the kept version or the archived copy of a recording
    ///
    /// No content is overwritten. If the file exists and is not empty, or is open, the content is restored next to it as
    /// NAME.restored-ID.EXT. For a directory, every file below it that has a kept version or is only in the archive is
    /// restored, except those that a user or the PBX has deleted.
    #[command(after_help = "\
Examples:
  holdfast recordings restore /srv/holdfast/recordings/call.wav
  holdfast recordings restore /srv/holdfast/recordings/call.wav --id v1234 --to /root/call.wav")]
    Restore(restore::Restore),
    /// Remove recordings for good, with their kept versions, saved headers and archived copies
    ///
    /// This cannot be undone. Without --yes, it only shows what it would remove, and exits with 1. If a recording is
    /// refused, for example because it is open, nothing is removed. A file that may be a prompt is removed only if it
    /// is named itself.
    ///
    /// It removes and reports one recording at a time. Ctrl-C ends it after the one that it has begun.
    #[command(after_help = "Example:\n  holdfast recordings purge --yes /srv/holdfast/recordings/call.wav")]
    Purge(Purge),
    /// Put recordings under a legal hold, so that Holdfast deletes nothing of them
    ///
    /// A hold needs an archived copy, and follows its recording through renames and restores. For a directory, it covers the
    /// recordings that are there now.
    #[command(after_help = "Example:\n  holdfast recordings hold --reason case-1234 /srv/holdfast/recordings/call.wav")]
    Hold(Hold),
    /// End one reason of a legal hold. A recording that has no other, and has expired, is then deleted
    ///
    /// Give the reason as it was given to `hold`. Another text is accepted only if the recordings have a single reason.
    #[command(
        after_help = "Example:\n  holdfast recordings release --reason case-1234 /srv/holdfast/recordings/call.wav"
    )]
    Release(Hold),
    Retention(retention::Retention),
    TakeOver(take_over::TakeOver),
    /// Read the archive, and list the recordings in it that the cluster does not know
    ///
    /// The daemon does this automatically when it first uses an archive. Nothing is deleted.
    #[command(after_help = "Example:\n  holdfast recordings reindex")]
    Reindex {
        /// Accept that the archive was replaced, although its address is the same; the local files are uploaded again
        #[arg(long)]
        new_archive: bool,
        #[command(flatten)]
        target: Target,
    },
}

impl Recordings {
    pub fn run(self) -> Result<ExitCode> {
        let has_succeeded = block_on(async {
            match self {
                Self::List(selection) => list(&selection, false, false).await,
                Self::Verify { selection, archive } => list(&selection, true, archive).await,
                Self::Repair(arguments) => repair(arguments).await,
                Self::Restore(restore) => restore.run().await,
                Self::Purge(arguments) => purge(arguments).await,
                Self::Hold(arguments) => hold(arguments, false).await,
                Self::Release(arguments) => hold(arguments, true).await,
                Self::Retention(retention) => Ok(with_questions(move || retention.run()).await),
                Self::TakeOver(take_over) => Ok(with_questions(move || take_over.run()).await),
                Self::Reindex { new_archive, target } => reindex(&Active::connect(&target).await?, new_archive).await,
            }
        })?;
        Ok(ExitCode::from(u8::from(!has_succeeded)))
    }
}

/// Runs a command that starts runtimes of its own between its questions, which it cannot do on a runtime's thread.
/// Returns false after a failure, which it has reported.
async fn with_questions(command: impl FnOnce() -> anyhow::Result<()> + Send + 'static) -> bool {
    let outcome = tokio::task::spawn_blocking(command).await;
    let outcome = outcome.unwrap_or_else(|panic| Err(panic.into()));
    if let Err(error) = &outcome {
        complain(&escape::printable(&format!("holdfast: {error:#}")));
    }
    outcome.is_ok()
}

/// The connection to this node's daemon, which is known to be the active one.
struct Active {
    daemon: Daemon,
    mount: PathBuf,
}

impl Active {
    async fn connect(target: &Target) -> Result<Self> {
        let daemon = Daemon::connect(target.resolve()?).await?;
        let mut client = daemon.client();
        let status = (daemon.answer(ANSWER_WITHIN, client.get_node_status(NodeStatusRequest::default()))).await?;
        holdfast_config::version::check(&status.name, &status.version)?;
        if status.role() != Role::Active {
            let advice = match status.leader.as_str() {
                leader if leader.is_empty() || leader == status.name => "see `holdfast status`".to_owned(),
                leader => format!("run it on {leader}"),
            };
            return Err(Error::NotHere {
                what: "`holdfast recordings`",
                node: status.name,
                advice,
            });
        }
        Ok(Self {
            daemon,
            mount: status.mount_path.into(),
        })
    }

    fn client(&self) -> RecordingsClient<Channel> {
        RecordingsClient::new(self.daemon.channel())
    }

    /// Converts a path from the command line to one relative to the mount. Its last components need not exist.
    fn relative(&self, path: &Path) -> Result<Bytes> {
        let outside = || Error::Path {
            path: path.to_owned(),
            problem: "is not on the mount of this node; `holdfast recordings list` shows the full paths",
        };
        let mount = self.mount.canonicalize().map_err(|_| outside())?;
        let resolved = holdfast_system::safe_path::resolve(path).map_err(|source| Error::File {
            what: "resolving",
            path: path.to_owned(),
            source,
        })?;
        // A bind shows the directory /a/b of the mount at the local path /a/b, so such a path is relative to the root.
        let is_bound =
            Mounts::read().is_ok_and(|all| resolved.ancestors().any(|directory| all.is_bound(directory, &mount)));
        let top = if is_bound { Path::new("/") } else { &mount };
        let relative: PathBuf = resolved
            .strip_prefix(top)
            .map_err(|_| outside())?
            .components()
            .collect();
        Ok(Bytes::copy_from_slice(relative.as_os_str().as_bytes()))
    }

    /// Applies `relative` to each path. An empty list stands for the whole mount.
    fn all_relative(&self, paths: &[PathBuf]) -> Result<Vec<Bytes>> {
        match paths {
            [] => Ok(vec![Bytes::new()]),
            paths => paths.iter().map(|path| self.relative(path)).collect(),
        }
    }

    fn absolute(&self, relative: &[u8]) -> PathBuf {
        self.mount.join(OsStr::from_bytes(relative))
    }

    /// Returns the item's absolute path, escaped for printing.
    fn shown(&self, item: &Item) -> String {
        escape::path(self.absolute(&item.path))
    }

    /// Returns the next message of a stream. There is no time limit, because one file may take long to read.
    async fn next<T>(&self, stream: &mut Streaming<T>) -> Result<Option<T>> {
        self.daemon.within(std::time::Duration::MAX, stream.message()).await
    }

    /// Awaits the beginning of the answer to a call.
    async fn call<T>(&self, call: impl Future<Output = std::result::Result<Response<T>, Status>>) -> Result<T> {
        self.daemon.answer(ANSWER_WITHIN, call).await
    }

    /// Prints the item's failure, and returns true if it has one.
    fn has_failed(&self, item: &Item) -> bool {
        if !item.failure.is_empty() {
            complain(&format!("{}: {}", self.shown(item), escape::printable(&item.failure)));
        }
        !item.failure.is_empty()
    }
}

async fn list(selection: &Selection, verify: bool, verify_archive: bool) -> Result<bool> {
    let active = Active::connect(&selection.target).await?;
    let request = ListRequest {
        paths: active.all_relative(&selection.paths)?,
        verify,
        verify_archive,
        earlier: selection.all,
    };
    let mut items = active.call(active.client().list(request)).await?;
    let mut listing = Listing::new(selection.json, verify);
    let mut is_intact = true;
    while let Some(item) = active.next(&mut items).await? {
        is_intact &= !active.has_failed(&item) && ![item.matches_seal, item.archive_matches].contains(&Some(false));
        if item.state() != State::Unspecified && print(&listing.add(&item, &active.shown(&item)))? == Reader::Gone {
            // A listing may be cut short, but a verification must not pass without the remaining recordings.
            if verify {
                complain("The verification has stopped, because its output is closed.");
                return Ok(false);
            }
            return Ok(is_intact);
        }
    }
    print(&listing.finish())?;
    Ok(is_intact)
}

async fn repair(arguments: Repair) -> Result<bool> {
    let Repair { dry_run, undo, .. } = arguments;
    let active = Active::connect(&arguments.target).await?;
    let paths = active.all_relative(&arguments.paths)?;
    let request = RepairRequest {
        paths: paths.clone(),
        dry_run,
        undo,
    };
    let mut items = active.call(active.client().repair(request)).await?;
    let (done, summary) = match (undo, dry_run) {
        (false, false) => ("repaired and sealed", "Repaired"),
        (false, true) => ("would be repaired", "Would repair"),
        (true, false) => ("has its original header again", "Reverted"),
        (true, true) => ("would get its original header again", "Would revert"),
    };
    let mut changed = 0;
    let mut skipped = 0;
    let mut has_succeeded = true;
    while let Some(item) = active.next(&mut items).await? {
        let is_named = paths.contains(&item.path);
        let outcome = if active.has_failed(&item) {
            has_succeeded = false;
            None
        } else if item.changed {
            changed += 1;
            Some(format!("{done} ({})", text::duration(item.duration_ms)))
        } else if item.skipped.is_empty() {
            is_named.then(|| if undo { "has no saved header" } else { "needs no repair" }.to_owned())
        } else {
            skipped += 1;
            (is_named || item.needs_repair || item.state() == State::Interrupted)
                .then(|| format!("left alone, because {}", item.skipped))
        };
        if let Some(outcome) = outcome {
            print(&format!("{}: {outcome}\n", active.shown(&item)))?;
        }
    }
    let skipped = match skipped {
        0 => String::new(),
        count => format!(" Left alone because they are open or have another format: {count}."),
    };
    print(&format!("{summary} {}.{skipped}\n", words::count(changed, "recording")))?;
    Ok(has_succeeded)
}

async fn hold(Hold { paths, reason, target }: Hold, release: bool) -> Result<bool> {
    let active = Active::connect(&target).await?;
    let request = HoldRequest {
        paths: active.all_relative(&paths)?,
        reason,
        release,
    };
    let mut items = active
        .call(RetentionClient::new(active.daemon.channel()).hold(request))
        .await?;
    let mut changed = 0;
    let mut still_held = 0;
    let mut has_succeeded = true;
    while let Some(item) = active.next(&mut items).await? {
        has_succeeded &= !active.has_failed(&item);
        changed += u64::from(item.changed);
        still_held += u64::from(item.stays_held);
    }
    print(&format!(
        "{} {}.\n",
        if release { "Released" } else { "Held" },
        words::count(changed, "recording")
    ))?;
    if still_held > 0 {
        print(&format!(
            "Still held for other reasons: {}.\n",
            words::count(still_held, "recording")
        ))?;
    }
    Ok(has_succeeded)
}

async fn reindex(active: &Active, new_archive: bool) -> Result<bool> {
    let mut answers = active
        .call(active.client().reindex(ReindexRequest { new_archive }))
        .await?;
    let answer = active
        .next(&mut answers)
        .await?
        .ok_or(Error::Incomplete("the result"))?;
    for failure in &answer.failures {
        complain(&escape::printable(failure));
    }
    print(&format!(
        "Added {} from the archive to the list.\n",
        words::count(answer.added, "recording")
    ))?;
    Ok(answer.failures.is_empty())
}

async fn purge(arguments: Purge) -> Result<bool> {
    let active = Active::connect(&arguments.target).await?;
    let yes = arguments.yes;
    let request = PurgeRequest {
        paths: active.all_relative(&arguments.paths)?,
        dry_run: !yes,
        forget_unreachable: arguments.forget_unreachable,
        id: arguments.id,
        all: arguments.all,
    };
    let mut items = active.call(active.client().purge(request)).await?;
    let verb = if yes { "removed" } else { "would remove" };
    let mut has_succeeded = true;
    let mut is_refused = false;
    while let Some(item) = active.next(&mut items).await? {
        is_refused |= item.refused;
        if active.has_failed(&item) {
            has_succeeded = false;
        } else {
            let path = active.shown(&item);
            let kind = text::kind(&item);
            let reader = print(&match item.skipped.as_str() {
                "" => format!("{path}: {verb} {kind}\n"),
                why => format!("{path}: {verb} {kind} from the list; {why}\n"),
            })?;
            // Returning drops the stream, which ends the purge. Nobody would see which further recordings it removes.
            if yes && reader == Reader::Gone {
                complain(
                    "The purge has stopped, because its output is closed. `holdfast events` shows how far it got.",
                );
                return Ok(false);
            }
        }
    }
    match (yes, has_succeeded) {
        _ if is_refused => complain("The purge is refused. Nothing was removed."),
        (false, _) => complain("Nothing was removed. Add --yes to remove all of this for good."),
        (true, false) => complain("The purge is incomplete. Fix the causes above, then run it again."),
        (true, true) => {}
    }
    Ok(yes && has_succeeded)
}
