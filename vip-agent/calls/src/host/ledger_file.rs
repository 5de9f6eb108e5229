//! The ledger on the mount: a header, and one line of JSON for each change.

use std::fs::File;
use std::io::{self, Read as _, Write as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use anyhow::{Result, ensure};
use holdfast_system::safe_path::{RootedPath, unless_missing};
use rustix::fs::{OFlags, RenameFlags};

use crate::keeper::Ledger;

const NAME: &str = ".holdfast-calls";
const HEADER: &str = "holdfast calls 1\n";
/// The file is written anew when the changes exceed its first line by this much.
const CHANGES_BYTES_MAX: usize = 1 << 20;

pub(super) struct LedgerFile {
    path: RootedPath,
    /// This is `None` before the first write and after a failed one.
    file: Option<File>,
    bytes_left: usize,
}

fn line(ledger: &Ledger) -> String {
    serde_json::to_string(ledger).expect("its keys are texts") + "\n"
}

impl LedgerFile {
    pub(super) fn open(mount: &Path) -> io::Result<Self> {
        let path = RootedPath::open_root(mount)?.join(NAME);
        Ok(Self {
            path,
            file: None,
            bytes_left: 0,
        })
    }

    pub(super) fn open_existing(mount: &Path) -> io::Result<Self> {
        let file = Self::open(mount)?;
        file.path.metadata().map(|_| file)
    }

    pub(super) fn read(&self) -> Result<Ledger> {
        let mut ledger = Ledger::default();
        let Some(mut file) = unless_missing(self.path.open_file(OFlags::RDONLY))? else {
            return Ok(ledger);
        };
        ensure!(
            file.metadata()?.uid() == rustix::process::geteuid().as_raw(),
            "it belongs to another user"
        );
        let mut bytes = Vec::new();
        file.read_to_end(&mut bytes)?;
        ensure!(bytes.starts_with(HEADER.as_bytes()), "its format is unknown");
        // A failover can cut the last line. Nothing was done about that change yet.
        let lines = bytes.split_inclusive(|byte| *byte == b'\n').skip(1);
        for line in lines.filter(|line| line.ends_with(b"\n")) {
            ledger.apply(serde_json::from_slice(line)?);
        }
        Ok(ledger)
    }

    /// Stores a change, which has led to `whole`.
    pub(super) fn write(&mut self, change: &Ledger, whole: &Ledger) -> io::Result<()> {
        let change = line(change);
        let file = match self.file.take().filter(|_| change.len() <= self.bytes_left) {
            Some(mut file) => {
                self.bytes_left -= change.len();
                file.write_all(change.as_bytes()).map(|()| file)?
            }
            None => {
                let text = HEADER.to_owned() + &line(whole);
                self.bytes_left = text.len() + CHANGES_BYTES_MAX;
                let new = self.path.with_suffix(".new");
                unless_missing(new.remove_file())?;
                let mut file = new.create_new()?;
                file.write_all(text.as_bytes())?;
                new.rename(&self.path, RenameFlags::empty()).map(|()| file)?
            }
        };
        self.file = Some(file);
        Ok(())
    }

    pub(super) fn remove(&self) -> io::Result<()> {
        unless_missing(self.path.remove_file()).map(drop)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_format_is_read_without_a_cut_line_and_stays_private() {
        let mount = tempfile::tempdir().unwrap();
        let mut file = LedgerFile::open(mount.path()).unwrap();
        let first = include_bytes!("../../../../tests/fixtures/records/calls-1");
        file.path
            .create_new()
            .unwrap()
            .write_all(&[first, &b"{\"watch\""[..]].concat())
            .unwrap();
        let whole = file.read().unwrap();
        assert!(!whole.entries.is_empty());
        for _ in 0..CHANGES_BYTES_MAX / line(&whole).len() * 3 {
            file.write(&whole, &whole).unwrap();
        }
        assert_eq!(file.read().unwrap(), whole);
        let metadata = file.path.metadata().unwrap();
        assert_eq!(metadata.mode() & 0o777, 0o600);
        assert!(metadata.len() < 2 * CHANGES_BYTES_MAX as u64);
    }
}
