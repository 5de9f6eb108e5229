//! The calls that a Compose unit makes to Docker, the Compose program and the kernel, and their answers. The state
//! machine in `owner` asks for these calls, and `driver` makes them. Nothing here does I/O.

use std::collections::{BTreeMap, HashMap};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use holdfast_config::compose::Remarks;
use holdfast_health::status::parity::OpenFiles;

use super::container::Container;
use super::project::Project;

/// Docker counts as slow until a request has taken this long, and as hung after that. Even a list of containers can
/// take many seconds on a busy machine, because with the containerd store Docker reads the image of each container for
/// it.
pub(super) const ANSWER_WITHIN: Duration = Duration::from_secs(20);
/// Docker may have to unpack or delete a whole image.
const IMAGE_WORK_WITHIN: Duration = Duration::from_secs(300);

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Call {
    Docker(Request),
    /// Asks the kernel about these containers, each with its main process if that is known. It is answered at once.
    ReadCgroups(Vec<(String, Option<i32>)>),
    /// Asks whether the machine is being shut down.
    IsShuttingDown,
    /// Asks whether a local path exists.
    Exists(String),
    ReadFiles,
    /// Runs `docker compose config`. The field is the digest of the files.
    Resolve(String),
    /// Searches the output of `config` for local data, and for settings that Holdfast treats differently from Compose.
    Review(Arc<str>),
    Up(Up),
}

/// A request to the Engine API. A field is a container's id unless the comment says otherwise.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Request {
    /// Lists the containers of all compose projects, running or not.
    List,
    /// Returns the events between two times, in milliseconds since 1970. Docker remembers its last 256.
    Replay(u64, u64),
    /// Passes on the events from this time. It is answered when they end.
    Follow(u64),
    /// Makes a new connection, and tells whether containerd answers. The answer is `None` for an engine other than
    /// Docker.
    Version,
    Inspect(String),
    RemoveRestartPolicy(String),
    Start(String),
    /// Sends the container's stop signal, and SIGKILL after this time.
    Stop(String, Duration),
    Kill(String),
    /// Removes the container, but not its volumes.
    Remove(String),
    /// Begins a command in a container, and returns the command's id.
    Exec(String, Vec<String>),
    /// Takes the id from `Exec`, and tells whether the command has succeeded. The answer is `None` while it runs.
    ExecResult(String),
    /// Inspects the image with this name or id.
    Image(String),
    Images,
    /// Gives the image with this id that name.
    Tag(String, String),
    /// Removes the image with this id and these names, unless a container uses it.
    RemoveImage(String, Vec<String>),
    /// Creates a container from the image with this id, and removes it.
    TryImage(String),
    /// Asks whether a network with this name exists.
    HasNetwork(String),
    Volumes,
    /// Removes the volume with this name, unless it is in use.
    RemoveVolume(String),
}

impl Request {
    /// Describes the request for an error message.
    pub(super) fn doing(&self) -> &'static str {
        match self {
            Self::List => "listing containers",
            Self::Replay(..) | Self::Follow(_) => "reading its events",
            Self::Version => "asking for the version",
            Self::Inspect(_) => "inspecting a container",
            Self::RemoveRestartPolicy(_) => "setting a restart policy",
            Self::Start(_) => "starting a container",
            Self::Stop(..) => "stopping a container",
            Self::Kill(_) => "killing a container",
            Self::Remove(_) => "removing a container",
            Self::Exec(..) | Self::ExecResult(_) => "running a health check",
            Self::Image(_) => "inspecting an image",
            Self::Images => "listing images",
            Self::Tag(..) => "naming an image",
            Self::RemoveImage(..) => "removing an image",
            Self::TryImage(_) => "creating a container",
            Self::HasNetwork(_) => "inspecting a network",
            Self::Volumes => "listing volumes",
            Self::RemoveVolume(_) => "removing a volume",
        }
    }

    /// Returns how long Docker may take. The calls to other programs have deadlines of their own.
    pub(super) fn limit(&self, start_timeout: Duration) -> Option<Duration> {
        match self {
            Self::Follow(_) => None,
            Self::Start(_) => Some(start_timeout),
            Self::Stop(_, grace) => Some(*grace + ANSWER_WITHIN),
            Self::TryImage(_) | Self::RemoveImage(..) => Some(IMAGE_WORK_WITHIN),
            _ => Some(ANSWER_WITHIN),
        }
    }
}

impl From<Request> for Call {
    fn from(request: Request) -> Self {
        Self::Docker(request)
    }
}

/// A run of `docker compose up` for exactly these services.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Up {
    pub project: String,
    pub services: Vec<String>,
    /// The text of a file that overrides the site's.
    pub overrides: String,
    /// If true, the run starts the existing containers. Otherwise it replaces them, and starts none.
    pub starts: bool,
}

/// Why a call has failed.
#[derive(Debug, Clone)]
pub(super) struct Failure {
    pub cause: Cause,
    pub why: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Cause {
    /// Docker has answered with an error.
    Refused,
    /// Docker has not answered within the request's limit.
    Slow,
    Other,
}

impl From<String> for Failure {
    fn from(why: String) -> Self {
        Self {
            cause: Cause::Other,
            why,
        }
    }
}

// Defines the enum `Answer`, and implements `FromAnswer` for the type in each of its variants.
macro_rules! answers {
    ($($(#[$about:meta])* $name:ident($value:ty),)*) => {
        #[derive(Debug, Clone)]
        pub(super) enum Answer {
            $($(#[$about])* $name($value),)*
        }

        $(impl FromAnswer for $value {
            fn from_answer(answer: &Answer) -> Self {
                match answer {
                    Answer::$name(value) => Clone::clone(value),
                    other => unreachable!("expected the answer {}; got {other:?}", stringify!($name)),
                }
            }
        })*
    };
}

pub(super) trait FromAnswer {
    /// Panics if the answer is that of another kind of call.
    fn from_answer(answer: &Answer) -> Self;
}

answers! {
    Done(()),
    /// `None` means that the question does not apply, or not yet.
    Flag(Option<bool>),
    Id(String),
    Containers(Arc<[Container]>),
    Events(Vec<Event>),
    Details(Arc<Details>),
    Image(Option<Image>),
    /// The id and the names of each image.
    Images(Arc<[(String, Vec<String>)]>),
    /// Each volume's `device`, by its name.
    Volumes(BTreeMap<String, Option<String>>),
    /// The state of each container's processes, by its id. A container whose cgroup was never found is left out.
    Processes(BTreeMap<String, Processes>),
    Files(Files),
    /// The project, and the text that Compose has printed for it.
    Project((Arc<Project>, Arc<str>)),
    Remarks(Remarks),
}

/// One of Docker's events about a container.
#[derive(Debug, Clone)]
pub(super) struct Event {
    pub action: String,
    pub id: String,
    /// The container's labels, and the details of the action.
    pub attributes: HashMap<String, String>,
}

/// What only the inspection of a container shows, and the list of containers does not.
#[derive(Debug)]
pub(super) struct Details {
    /// The id of its main process, if it runs.
    pub process: Option<i32>,
    pub has_restart_policy: bool,
    pub image_name: String,
    /// The paths at which it has a volume without a name, as for a `VOLUME` of its image.
    pub anonymous_volumes: Vec<String>,
    /// The command of the container's health check. It is empty if there is none.
    pub health_check: Vec<String>,
    /// The service's `stop_grace_period`.
    pub stop_within: Option<Duration>,
    pub stop_signal: i32,
    /// The limit from the compose file or from Docker's settings. Without one, the container inherits containerd's.
    pub open_files: Option<OpenFiles>,
}

#[derive(Debug, Clone)]
pub(super) struct Image {
    pub id: String,
    /// A hash of its layers and settings. Unlike the id, it is the same in both of Docker's image stores.
    pub content: String,
    /// What its labels call its version, if anything.
    pub version: String,
}

/// What the kernel shows in a container's cgroup.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Processes {
    Alive,
    /// A signal has stopped the main process.
    Suspended,
    Ended,
}

/// The compose files and `.env`.
#[derive(Debug, Clone, Default)]
pub(super) struct Files {
    pub paths: Vec<PathBuf>,
    /// A hash of their contents. The cluster's records store it, so its calculation must not change.
    pub digest: String,
    /// True if the files may make Compose read further files, which are not watched.
    pub has_references: bool,
    pub edited_unix_ms: u64,
}
