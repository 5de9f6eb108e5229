//! The files in which a node keeps the progress of its procedures, such as a migration. The process that holds a
//! procedure's lock is the one that runs it.

#![expect(clippy::disallowed_methods, reason = "these files are next to root's configuration")]

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use holdfast_config::atomic_file;
use holdfast_health::status::End;
use holdfast_health::status::procedures::Progress;
use holdfast_system::safe_path::unless_missing;
use rustix::fs::{FlockOperation, flock};

/// A request to the process that runs a procedure.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Request {
    /// Undo the procedure, if that is still possible.
    Undo,
    /// Undo the procedure if possible, and otherwise give up its remaining steps.
    Abort,
    /// Stop at once, undo nothing and remove the record.
    Forget,
}

impl Request {
    /// The strongest comes first.
    const ALL: [Self; 3] = [Self::Forget, Self::Abort, Self::Undo];

    fn extension(self) -> &'static str {
        match self {
            Self::Undo => "undo",
            Self::Abort => "abort",
            Self::Forget => "forget",
        }
    }
}

/// The files of one kind of procedure.
#[derive(Clone)]
pub struct Files {
    directory: PathBuf,
    pub name: String,
}

impl Files {
    pub fn new(config_file: &Path, name: &str) -> Self {
        Self {
            directory: config_file.with_file_name("procedures"),
            name: name.to_owned(),
        }
    }

    /// Returns the procedures that have begun and not ended.
    pub fn unfinished(config_file: &Path) -> io::Result<Vec<Self>> {
        Self::with(config_file, ".json")
    }

    /// Returns the name of each kind of procedure that has ended on this node, with its last end.
    pub fn ends(config_file: &Path) -> io::Result<Vec<(String, End)>> {
        let mut ends = Vec::new();
        for files in Self::with(config_file, ".ended")? {
            ends.extend(files.end()?.map(|end| (files.name, end)));
        }
        Ok(ends)
    }

    fn with(config_file: &Path, suffix: &str) -> io::Result<Vec<Self>> {
        let mut found = Vec::new();
        for entry in unless_missing(fs::read_dir(Self::new(config_file, "").directory))?
            .into_iter()
            .flatten()
        {
            let name = entry?.file_name();
            let name = name.to_str().and_then(|name| name.strip_suffix(suffix));
            found.extend(name.map(|name| Self::new(config_file, name)));
        }
        found.sort_by(|one, other| one.name.cmp(&other.name));
        Ok(found)
    }

    fn path(&self, extension: &str) -> PathBuf {
        self.directory.join(format!("{}.{extension}", self.name))
    }

    pub fn record(&self) -> PathBuf {
        self.path("json")
    }

    pub fn read(&self) -> io::Result<Option<Vec<u8>>> {
        unless_missing(fs::read(self.record()))
    }

    pub fn progress(&self) -> io::Result<Option<Progress>> {
        Ok(self.read()?.as_deref().map(Progress::of_record).transpose()?)
    }

    /// Writes the record with mode 600, because it may quote the configuration, which can hold secrets.
    pub fn write(&self, record: &[u8]) -> io::Result<()> {
        atomic_file::write(&self.record(), record, 0o600)
    }

    /// Returns the last end of a procedure of this kind, as far as this disk knows.
    pub fn end(&self) -> io::Result<Option<End>> {
        let bytes = unless_missing(fs::read(self.path("ended")))?;
        Ok(bytes.and_then(|it| End::parse(&String::from_utf8_lossy(&it))))
    }

    /// Notes an end, which the daemon then stores on a quorum. Call this before `remove`.
    pub(crate) fn note_end(&self, end: End) -> io::Result<()> {
        let end = self.end()?.map_or(end, |known| known.max(end));
        atomic_file::write(&self.path("ended"), format!("{end}\n").as_bytes(), 0o600)
    }

    pub fn remove(&self) -> io::Result<()> {
        unless_missing(fs::remove_file(self.record()))?;
        File::open(&self.directory)?.sync_all()?;
        self.withdraw_request()
    }

    /// Takes the procedure's lock, which is held until the returned file is closed. Returns `None` if another process
    /// has it.
    pub fn lock(&self) -> io::Result<Option<File>> {
        fs::DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(&self.directory)?;
        let file = File::options().create(true).append(true).open(self.path("lock"))?;
        match flock(&file, FlockOperation::NonBlockingLockExclusive) {
            Err(rustix::io::Errno::WOULDBLOCK) => Ok(None),
            locked => Ok(locked.map(|()| Some(file))?),
        }
    }

    pub fn request(&self) -> Option<Request> {
        self.last_request().map(|(request, _)| request)
    }

    /// Returns the request with the time at which it was made last.
    pub(crate) fn last_request(&self) -> Option<(Request, SystemTime)> {
        let made = |it: Request| Some((it, self.path(it.extension()).metadata().ok()?.modified().ok()?));
        Request::ALL.into_iter().find_map(made)
    }

    pub fn ask(&self, request: Request) -> io::Result<()> {
        File::create(self.path(request.extension())).map(drop)
    }

    pub fn withdraw_request(&self) -> io::Result<()> {
        Request::ALL.into_iter().try_for_each(|request| self.withdraw(request))
    }

    pub fn withdraw(&self, request: Request) -> io::Result<()> {
        unless_missing(fs::remove_file(self.path(request.extension()))).map(drop)
    }
}
