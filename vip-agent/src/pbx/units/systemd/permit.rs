//! Manages a service's *permit*: the file without which systemd skips a start of the service.
//!
//! The service's drop-in makes each start pull in a helper service, which runs `vip-agent --before-start`. The helper
//! connects to a socket of the running agent, and waits while the agent creates or removes the file. systemd checks the
//! conditions only when the helper has ended. So the decision is never out of date, and whoever has asked for the start
//! is still waiting.

#![expect(clippy::disallowed_methods, reason = "these files are in root's runtime directory")]

use std::io::{self, ErrorKind, Read as _};
use std::os::unix::fs::DirBuilderExt as _;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, thread};

use holdfast_system::safe_path::unless_missing;
use holdfast_system::systemctl;
use parking_lot::Mutex;
use tokio::net::UnixListener;

/// The directory of the permits and sockets. Like the services' names, it is the same for all agents on a machine. It
/// is empty after a boot.
pub(super) const DIRECTORY: &str = "/run/holdfast/services";
const ANSWER_WITHIN: Duration = Duration::from_secs(60);
/// An agent that is being restarted is back after these attempts.
const CONNECT_ATTEMPTS: u32 = 50;
const CONNECT_EVERY: Duration = Duration::from_millis(100);

pub(crate) struct Permit {
    file: PathBuf,
    socket: PathBuf,
    changing: Mutex<()>,
}

impl Permit {
    pub(crate) fn of(service: &str) -> Self {
        Self {
            file: Path::new(DIRECTORY).join(service),
            // The service's name may be too long for a socket.
            socket: Path::new(DIRECTORY).join(format!("{:.16}.sock", blake3::hash(service.as_bytes()).to_hex())),
            changing: Mutex::default(),
        }
    }

    pub(crate) fn file(&self) -> &Path {
        &self.file
    }

    /// Grants or withdraws the permit. `is_granted` is called under a lock, so that an earlier decision never
    /// overwrites a later one.
    pub(crate) fn set(&self, is_granted: impl FnOnce() -> bool) -> io::Result<()> {
        let _changing = self.changing.lock();
        match (is_granted(), self.file.exists()) {
            (true, false) => create_directory().and_then(|()| fs::write(&self.file, "")),
            (false, true) => remove(&self.file),
            _ => Ok(()),
        }
    }

    pub(crate) fn listen(&self) -> io::Result<UnixListener> {
        create_directory()?;
        remove(&self.socket)?;
        UnixListener::bind(&self.socket)
    }

    /// Connects to the agent, and waits for the text that describes its decision.
    fn ask(&self) -> io::Result<String> {
        let mut stream = UnixStream::connect(&self.socket)?;
        stream.set_read_timeout(Some(ANSWER_WITHIN))?;
        let mut answer = String::new();
        match stream.read_to_string(&mut answer)? {
            0 => Err(ErrorKind::UnexpectedEof.into()),
            _ => Ok(answer),
        }
    }
}

fn create_directory() -> io::Result<()> {
    fs::create_dir_all(Path::new(DIRECTORY).with_file_name(""))?;
    fs::DirBuilder::new().recursive(true).mode(0o700).create(DIRECTORY)
}

fn remove(file: &Path) -> io::Result<()> {
    unless_missing(fs::remove_file(file)).map(drop)
}

/// Does the helper's work, and returns a line for the journal.
///
/// No service starts without an agent that could fence it. Only a service that has crashed keeps its permit for its own
/// `Restart=`, because that leaves no more running than there was before.
pub fn before_start(service: &str) -> io::Result<String> {
    let permit = Permit::of(service);
    for _ in 0..CONNECT_ATTEMPTS {
        match permit.ask() {
            Ok(answer) => return Ok(format!("{service} {answer}")),
            Err(error) if error.kind() == ErrorKind::WouldBlock => break,
            Err(_) => thread::sleep(CONNECT_EVERY),
        }
    }
    if permit.file().exists() && is_restart_after_crash(service) {
        return Ok(format!("{service} may start again after its crash"));
    }
    permit.set(|| false)?;
    Ok(format!("{service} is skipped, because vip-agent does not answer"))
}

/// Returns true if the waiting start comes from the service's `Restart=` after a failure. systemd counts a restart when
/// it queues it, and keeps the result of the last run until the next one begins.
fn is_restart_after_crash(service: &str) -> bool {
    let has_restarted = systemctl::properties(service, "NRestarts").is_ok_and(|count| count != ["0"]);
    has_restarted && systemctl::properties(service, "Result").is_ok_and(|result| result != ["success"])
}
