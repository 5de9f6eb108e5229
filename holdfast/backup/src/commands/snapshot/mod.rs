//! `holdfast snapshot`: read-only views of the file system, which this node's daemon takes and mounts.

pub(crate) mod run;

use std::future::Future;
use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

use clap::{Args, Subcommand};
use comfy_table::{Table, presets};
use holdfast_cluster::client::{ANSWER_WITHIN, Daemon, block_on};
use holdfast_cluster::error::{Error, Result};
use holdfast_cluster::terminal::output;
use holdfast_cluster::terminal::target::Target;
use holdfast_health::status::snapshot::{is_readable, state};
use holdfast_health::status::{snapshot_json, words};
use holdfast_monitoring::events::time;
use holdfast_proto::control;
use holdfast_proto::snapshot::create_event::Event;
use holdfast_proto::snapshot::snapshots_client::SnapshotsClient;
use holdfast_proto::snapshot::{CreateEvent, CreateRequest, DeleteAnswer, DeleteRequest, ListRequest};
use holdfast_system::escape::printable;
use tonic::transport::Channel;
use tonic::{Code, Response, Status, Streaming};

use crate::snapshot::check_name;

const NO_SNAPSHOT: Error = Error::Incomplete("the snapshot");
/// The exit code of `run` for a failure of its own, as in `env` and `timeout`.
pub const RUN_FAILED: u8 = 125;

/// The time limit for the next event while a snapshot is taken. The daemon sends one every second, unless its disk is
/// slow.
const EVENT_WITHIN: Duration = Duration::from_secs(30);
/// The time limit for a deletion. It is long, because a snapshot may hold a million deleted files.
const DELETE_WITHIN: Duration = Duration::from_secs(600);

#[derive(Subcommand)]
pub enum Snapshot {
    /// Run a command in a snapshot, and delete the snapshot afterwards
    ///
    /// The snapshot is a read-only view of the whole file system at one instant, as a power cut would leave it. It
    /// contains everything that was committed when this command began. Prefer a standby. Calls are not affected.
    ///
    /// The snapshot is the command's working directory, and $HOLDFAST_SNAPSHOT is its path. The command also gets
    /// $HOLDFAST_SNAPSHOT_INDEX, $HOLDFAST_CLUSTER and $HOLDFAST_NODE.
    Run(run::Run),
    /// Take a snapshot and print its path. It lasts until it is deleted or the daemon stops
    #[command(after_help = "Examples:\n  holdfast snapshot create\n  holdfast snapshot create before-upgrade")]
    Create(Create),
    /// Show this node's snapshots
    #[command(after_help = "Example:\n  holdfast snapshot list")]
    List(List),
    /// Delete snapshots of this node. Programs that still read them get errors
    #[command(after_help = "Example:\n  holdfast snapshot delete before-upgrade")]
    Delete(Delete),
}

#[derive(Args)]
pub struct Create {
    /// The snapshot's name: letters, digits, ".", "_" and "-" [default: the time in UTC]
    #[arg(value_parser = name)]
    name: Option<String>,
    /// Print the snapshot as JSON instead of its path
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    target: Target,
}

#[derive(Args)]
pub struct List {
    /// Print a JSON array
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    target: Target,
}

#[derive(Args)]
pub struct Delete {
    /// The name or the path of each snapshot
    #[arg(required = true, value_name = "SNAPSHOT")]
    snapshots: Vec<String>,
    #[command(flatten)]
    target: Target,
}

/// Validates a snapshot's name on the command line.
pub fn name(text: &str) -> std::result::Result<String, String> {
    check_name(text).map(|()| text.to_owned())
}

impl Snapshot {
    pub fn run(self) -> anyhow::Result<ExitCode> {
        match self {
            Self::Run(run) => return run.run(),
            Self::Create(create) => block_on(create.run())?,
            Self::List(list) => block_on(list.run())?,
            Self::Delete(delete) => return Ok(block_on(delete.run())?),
        }
        Ok(ExitCode::SUCCESS)
    }
}

impl Create {
    async fn run(self) -> Result<()> {
        let request = CreateRequest {
            name: self.name.unwrap_or_default(),
            ..CreateRequest::default()
        };
        let client = Client::connect(&self.target).await?;
        let mut events = client.create(request).await?;
        let snapshot = loop {
            if let Event::Ready(ready) = client.outcome(&mut events).await? {
                break ready.snapshot.ok_or(NO_SNAPSHOT)?;
            }
        };
        let text = match self.json {
            true => format!("{:#}\n", snapshot_json(&snapshot)),
            false => format!("{}\n", snapshot.path),
        };
        output::print(&text).map(drop)
    }
}

impl List {
    async fn run(self) -> Result<()> {
        let snapshots = Client::connect(&self.target).await?.list().await?;
        if self.json {
            let all: serde_json::Value = snapshots.iter().map(snapshot_json).collect();
            output::print(&format!("{all:#}\n"))?;
        } else if snapshots.is_empty() {
            output::print("This node has no snapshots.\n")?;
        } else {
            output::print(&table(&snapshots))?;
        }
        Ok(())
    }
}

fn table(snapshots: &[control::Snapshot]) -> String {
    let mut table = Table::new();
    let head = ["NAME", "STATE", "TAKEN", "INDEX", "HOLDS", "PATH"];
    table.load_style(presets::NOTHING).set_header(head);
    for snapshot in snapshots {
        let once_taken = |text: String| if snapshot.index > 0 { text } else { "-".to_owned() };
        let path = if is_readable(snapshot) { &snapshot.path } else { "-" };
        table.add_row([
            printable(&snapshot.name),
            state(snapshot).to_owned(),
            once_taken(time::local(snapshot.created_unix_ms)),
            once_taken(snapshot.index.to_string()),
            words::bytes(snapshot.held_bytes),
            printable(path),
        ]);
    }
    for column in table.column_iter_mut() {
        column.set_padding((0, 2));
    }
    let rows = table.lines().map(|line| line.trim_end().to_owned());
    let ended = snapshots.iter().filter(|snapshot| !snapshot.ended.is_empty());
    let reasons = ended.map(|snapshot| printable(&format!("{} ended because {}.", snapshot.name, snapshot.ended)));
    rows.chain(reasons).map(|line| line + "\n").collect()
}

impl Delete {
    /// Deletes each snapshot. A failure is reported, and the remaining snapshots are still deleted.
    async fn run(self) -> Result<ExitCode> {
        let client = Client::connect(&self.target).await?;
        let known = client.list().await?;
        let mut code = ExitCode::SUCCESS;
        for given in self.snapshots {
            let by_path = known
                .iter()
                .find(|snapshot| Path::new(&snapshot.path) == Path::new(&given));
            let request = DeleteRequest {
                name: by_path
                    .filter(|_| !given.is_empty())
                    .map_or(given, |snapshot| snapshot.name.clone()),
                ..DeleteRequest::default()
            };
            if let Err(error) = client.delete(request).await {
                complain(&error.to_string());
                code = ExitCode::FAILURE;
            }
        }
        Ok(code)
    }
}

fn complain(text: &str) {
    output::complain(&printable(&format!("holdfast: {text}")));
}

/// The connection to the daemon's snapshot service.
struct Client(Daemon);

impl Client {
    async fn connect(target: &Target) -> Result<Self> {
        Ok(Self(Daemon::connect(target.resolve()?).await?))
    }

    fn service(&self) -> SnapshotsClient<Channel> {
        SnapshotsClient::new(self.0.channel())
    }

    /// Waits up to `limit` for the answer to `call`. If the daemon lacks the service, the error explains why.
    async fn answer<T>(
        &self,
        limit: Duration,
        call: impl Future<Output = std::result::Result<Response<T>, Status>>,
    ) -> Result<T> {
        let explain = |status: Status| match status.code() {
            Code::Unimplemented => Status::unimplemented(
                "it offers no snapshots, because this node is being resynced; use \
                 another node",
            ),
            _ => status,
        };
        self.0.answer(limit, async { call.await.map_err(explain) }).await
    }

    async fn create(&self, request: CreateRequest) -> Result<Streaming<CreateEvent>> {
        self.answer(ANSWER_WITHIN, self.service().create(request)).await
    }

    /// Returns the next event other than `Waiting`, which the daemon sends as a keep-alive. The first reason for
    /// waiting is printed.
    async fn outcome(&self, events: &mut Streaming<CreateEvent>) -> Result<Event> {
        let mut is_reported = false;
        loop {
            match self.0.next(EVENT_WITHIN, events).await?.event {
                Some(Event::Waiting(what)) if !is_reported && !what.is_empty() => {
                    is_reported = true;
                    complain(&format!("waiting: {what}"));
                }
                Some(Event::Waiting(_)) | None => {}
                Some(event) => return Ok(event),
            }
        }
    }

    async fn list(&self) -> Result<Vec<control::Snapshot>> {
        let answer = self.answer(ANSWER_WITHIN, self.service().list(ListRequest {})).await?;
        Ok(answer.snapshots)
    }

    async fn delete(&self, request: DeleteRequest) -> Result<DeleteAnswer> {
        self.answer(DELETE_WITHIN, self.service().delete(request)).await
    }
}
