//! Writes a restored recording. The file gets its name only when it is complete, and no content is overwritten.

use std::fs::{File, FileTimes, Permissions};
use std::io::{self, Write as _};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::time::{Duration, UNIX_EPOCH};

use holdfast_proto::recordings::Attributes;
use holdfast_system::safe_path::RootedPath;
use rustix::fs::OFlags;

/// Creates the missing directories above a recording. Their modes are not known, so only its owner may enter them.
pub(crate) fn create_parents(path: &RootedPath, attributes: &Attributes) -> io::Result<()> {
    let mut give = |new: &RootedPath| new.set_directory_access((attributes.uid, attributes.gid), 0o700);
    path.parent()
        .map_or(Ok(()), |parent| parent.create_directories(&mut give))
}

/// Completes the attributes of a recording whose owner and mode are not known. It gets the nearest directory's owner.
pub(crate) fn guess_access(path: &RootedPath, attributes: Attributes) -> Attributes {
    let mut parents = std::iter::successors(path.parent(), RootedPath::parent);
    let nearest = parents.find_map(|parent| parent.metadata().ok());
    let (uid, gid) = nearest.map_or((0, 0), |found| (found.uid(), found.gid()));
    let mode = 0o600;
    Attributes {
        uid,
        gid,
        mode,
        ..attributes
    }
}

/// A new file that disappears unless `finish` gives it its name.
pub(crate) struct NewFile {
    file: File,
    path: RootedPath,
    /// The name that the file has until `finish`. It has one only on a file system without `O_TMPFILE`.
    temporary: Option<RootedPath>,
}

impl NewFile {
    pub(crate) fn create(path: &RootedPath) -> io::Result<Self> {
        let directory = path.parent().ok_or(io::ErrorKind::IsADirectory)?;
        let (file, temporary) = match directory.open(OFlags::TMPFILE | OFlags::WRONLY) {
            Err(error) if error.raw_os_error() == Some(libc::EOPNOTSUPP) => {
                let temporary = directory.join(format!(".holdfast-{:016x}", rand::random::<u64>()));
                (temporary.create_new()?, Some(temporary))
            }
            opened => (opened?, None),
        };
        let path = path.clone();
        Ok(Self { file, path, temporary })
    }

    pub(crate) fn write(&mut self, data: &[u8]) -> io::Result<()> {
        self.file.write_all(data)
    }

    /// Sets the file's attributes, gives it its name and syncs it. It fails if the name exists, unless `replaces_empty`
    /// is set and that is an empty file.
    pub(crate) fn finish(self, attributes: &Attributes, replaces_empty: bool) -> io::Result<()> {
        std::os::unix::fs::fchown(&self.file, Some(attributes.uid), Some(attributes.gid))?;
        self.file
            .set_permissions(Permissions::from_mode(attributes.mode & 0o777))?;
        let since_epoch = Duration::new(u64::try_from(attributes.mtime_s).unwrap_or(0), attributes.mtime_ns);
        let modified = UNIX_EPOCH.checked_add(since_epoch).unwrap_or(UNIX_EPOCH);
        self.file.set_times(FileTimes::new().set_modified(modified))?;
        if replaces_empty
            && self
                .path
                .find()?
                .is_some_and(|found| found.is_file() && found.len() == 0)
        {
            self.path.remove_file()?;
        }
        match &self.temporary {
            None => self.path.link_unnamed(&self.file)?,
            Some(temporary) => match temporary.rename(&self.path, rustix::fs::RenameFlags::NOREPLACE) {
                // NFS has no RENAME_NOREPLACE.
                Err(error) if error.raw_os_error() == Some(libc::EINVAL) => self.path.create_hard_link(temporary)?,
                renamed => renamed?,
            },
        }
        self.file.sync_all()
    }
}

impl Drop for NewFile {
    fn drop(&mut self) {
        if let Some(temporary) = &self.temporary {
            // The temporary name is already gone if the file has been renamed.
            let _ = temporary.remove_file();
        }
    }
}
