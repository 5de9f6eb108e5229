//! Copies the data of one regular file. It writes only the pieces that differ and preserves holes. It then reads the
//! copy back, and compares its hash with that of the source.

use std::fs::{File, Metadata};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{FileExt, MetadataExt};

use holdfast_system::safe_path::RootedPath;
use rustix::fs::{FallocateFlags, OFlags, SeekFrom, seek};
use rustix::io::Errno;

use super::progress::Progress;
use super::report::{Report, add};

/// The number of bytes that are read, compared and written at once.
const PIECE: usize = 1 << 20;

/// Why a file was not copied. The side matters: an error of the source concerns only that file, while one of the target
/// (`Mount`) usually ends the pass.
#[derive(Debug)]
pub(super) enum Failure {
    Source(io::Error),
    Mount(io::Error),
    /// The data that was read back differs from the source.
    Differs,
}

pub(super) enum Outcome {
    /// The copy is complete. This is the source's metadata from before it was read.
    Copied(Metadata),
    /// The source changed during the copy, so the copy may be neither its old content nor its new one.
    Changing,
}

fn source(error: impl Into<io::Error>) -> Failure {
    Failure::Source(error.into())
}

fn mount(error: impl Into<io::Error>) -> Failure {
    Failure::Mount(error.into())
}

/// Returns true if both describe the same file, and it has not changed in between.
pub(super) fn same_state(one: &Metadata, other: &Metadata) -> bool {
    let state = |meta: &Metadata| {
        let times = (meta.mtime(), meta.mtime_nsec(), meta.ctime(), meta.ctime_nsec());
        (meta.dev(), meta.ino(), meta.mode(), meta.len(), times)
    };
    state(one) == state(other)
}

/// Returns the start and the end of each range of a file that has data. The rest of the file is holes.
fn segments(file: &File, len: u64) -> rustix::io::Result<Vec<(u64, u64)>> {
    let mut found = Vec::new();
    let mut at = 0;
    while at < len {
        let data = match seek(file, SeekFrom::Data(at)) {
            Ok(data) => data,
            Err(Errno::NXIO) => break,
            // The file system does not support SEEK_DATA.
            Err(Errno::INVAL) => return Ok(vec![(0, len)]),
            Err(error) => return Err(error),
        };
        let hole = seek(file, SeekFrom::Hole(data))?.min(len);
        if data >= len || hole <= data {
            break;
        }
        found.push((data, hole));
        at = hole;
    }
    Ok(found)
}

/// Returns the ranges before, between and after the segments, up to `len`.
fn holes(segments: &[(u64, u64)], len: u64) -> Vec<(u64, u64)> {
    let starts = segments.iter().map(|(data, _)| *data).chain([len]);
    let ends = [0].into_iter().chain(segments.iter().map(|(_, hole)| *hole));
    ends.zip(starts).filter(|(from, to)| from < to).collect()
}

/// Divides the segments into pieces of at most `PIECE` bytes, and returns the offset and the length of each.
fn pieces(segments: &[(u64, u64)]) -> impl Iterator<Item = (u64, usize)> {
    segments.iter().flat_map(|(start, end)| {
        (*start..*end)
            .step_by(PIECE)
            .map(move |at| (at, (end - at).min(PIECE as u64) as usize))
    })
}

/// The copying of one file.
pub(super) struct Copy<'a> {
    pub(super) from: &'a RootedPath,
    pub(super) to: &'a RootedPath,
    /// The source's metadata when its directory was read.
    pub(super) listed: &'a Metadata,
    pub(super) report: &'a Report,
    pub(super) progress: &'a Progress,
}

impl Copy<'_> {
    /// Opens the source. Returns `None` if another file has taken its name.
    fn open_source(&self) -> Result<Option<(File, Metadata)>, Failure> {
        let flags = OFlags::RDONLY | OFlags::NOATIME | OFlags::NONBLOCK;
        let file = self.from.open(flags).map_err(source)?;
        let meta = file.metadata().map_err(source)?;
        let is_same = meta.is_file() && (meta.dev(), meta.ino()) == (self.listed.dev(), self.listed.ino());
        Ok(is_same.then_some((file, meta)))
    }

    /// Reads one piece of the source. Returns false if the file has been truncated meanwhile.
    fn read(&self, from: &File, piece: &mut [u8], at: u64) -> Result<bool, Failure> {
        match from.read_exact_at(piece, at) {
            Ok(()) => {
                self.progress.bytes(piece.len() as u64, self.from);
                Ok(true)
            }
            Err(error) if error.kind() == ErrorKind::UnexpectedEof => Ok(false),
            Err(error) => Err(source(error)),
        }
    }

    /// Makes `to` a verified copy of `from`. It creates the file, or updates the one that is there.
    pub(super) fn run(&self) -> Result<Outcome, Failure> {
        let Some((from, before)) = self.open_source()? else {
            return Ok(Outcome::Changing);
        };
        let segments = segments(&from, before.len()).map_err(source)?;

        // Give the copy the source's length and holes. Only its first `present` bytes can have earlier data.
        let to = self.to.open_file(OFlags::RDWR | OFlags::CREATE).map_err(mount)?;
        let old_len = to.metadata().map_err(mount)?.len();
        if old_len != before.len() {
            to.set_len(before.len()).map_err(mount)?;
        }
        let present = old_len.min(before.len());
        for (start, end) in holes(&segments, present) {
            rustix::fs::fallocate(
                &to,
                FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE,
                start,
                end - start,
            )
            .map_err(mount)?;
        }

        // Write the pieces that the copy does not have yet.
        let mut hasher = blake3::Hasher::new();
        let mut buffer = vec![0; PIECE];
        let mut other = Vec::new();
        for (at, len) in pieces(&segments) {
            let piece = &mut buffer[..len];
            if !self.read(&from, piece, at)? {
                return Ok(Outcome::Changing);
            }
            hasher.update(piece);
            if at >= present || !has_piece(&to, piece, at, &mut other)? {
                to.write_all_at(piece, at).map_err(mount)?;
                add(&self.report.written, len as u64);
            }
        }
        drop(to);

        // Read the copy back, and then make sure that the source has not changed in all that time.
        self.verify(&segments, before.len(), &hasher.finalize())?;
        let after = from.metadata().map_err(source)?;
        Ok(if same_state(&before, &after) {
            Outcome::Copied(before)
        } else {
            Outcome::Changing
        })
    }

    /// Reads both files, and returns true if they have the same content. It writes nothing.
    pub(super) fn compare(&self) -> Result<bool, Failure> {
        let Some((from, meta)) = self.open_source()? else {
            return Ok(false);
        };
        let segments = segments(&from, meta.len()).map_err(source)?;
        let mut hasher = blake3::Hasher::new();
        let mut buffer = vec![0; PIECE];
        for (at, len) in pieces(&segments) {
            if !self.read(&from, &mut buffer[..len], at)? {
                return Ok(false);
            }
            hasher.update(&buffer[..len]);
        }
        match self.verify(&segments, meta.len(), &hasher.finalize()) {
            Ok(()) => Ok(true),
            Err(Failure::Differs) => Ok(false),
            Err(failure) => Err(failure),
        }
    }

    /// Reads the copy back, and checks that its segments have the expected hash and that it has zeros between them. On
    /// the mount, this bypasses the kernel's cache.
    fn verify(&self, segments: &[(u64, u64)], len: u64, expected: &blake3::Hash) -> Result<(), Failure> {
        let mut to = self.to.open_file(OFlags::RDONLY).map_err(mount)?;
        // Only the mount accepts direct reads of any length. A copy on a local file system is read through the cache.
        if rustix::fs::fstatfs(&to).is_ok_and(|stat| stat.f_type == libc::FUSE_SUPER_MAGIC) {
            to = self.to.open_file(OFlags::RDONLY | OFlags::DIRECT).map_err(mount)?;
        }
        if to.metadata().map_err(mount)?.len() != len {
            return Err(Failure::Differs);
        }
        let mut hasher = blake3::Hasher::new();
        let mut buffer = vec![0; PIECE];
        for (at, len) in pieces(segments) {
            to.read_exact_at(&mut buffer[..len], at).map_err(mount)?;
            hasher.update(&buffer[..len]);
        }
        if hasher.finalize() != *expected {
            return Err(Failure::Differs);
        }
        for (start, end) in holes(segments, len) {
            self.verify_hole(&to, start, end, &mut buffer)?;
        }
        add(&self.report.verified, 1);
        Ok(())
    }

    /// Checks that a range of the copy is a hole or has only zeros.
    fn verify_hole(&self, to: &File, mut at: u64, end: u64, buffer: &mut [u8]) -> Result<(), Failure> {
        while at < end {
            at = match seek(to, SeekFrom::Data(at)) {
                Ok(data) => data,
                Err(Errno::NXIO) => return Ok(()),
                Err(error) => return Err(mount(error)),
            };
            if at >= end {
                return Ok(());
            }
            let wanted = buffer.len().min((end - at) as usize);
            to.read_exact_at(&mut buffer[..wanted], at).map_err(mount)?;
            if buffer[..wanted].iter().any(|byte| *byte != 0) {
                return Err(Failure::Differs);
            }
            at += wanted as u64;
        }
        Ok(())
    }
}

/// Returns true if the copy already has this piece at the offset.
fn has_piece(to: &File, piece: &[u8], at: u64, buffer: &mut Vec<u8>) -> Result<bool, Failure> {
    buffer.resize(PIECE, 0);
    let have = &mut buffer[..piece.len()];
    match to.read_exact_at(have, at) {
        Ok(()) => Ok(have == piece),
        Err(error) if error.kind() == ErrorKind::UnexpectedEof => Ok(false),
        Err(error) => Err(mount(error)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn holes_are_what_the_segments_leave() {
        assert_eq!(holes(&[], 10), [(0, 10)]);
        assert_eq!(holes(&[(0, 10)], 10), []);
        assert_eq!(holes(&[(2, 4), (6, 8)], 10), [(0, 2), (4, 6), (8, 10)]);
        assert_eq!(holes(&[], 0), []);
    }

    #[test]
    fn pieces_cover_the_segments_and_nothing_else() {
        let (one, part) = (PIECE as u64, 7);
        let found: Vec<_> = pieces(&[(5, 5 + 2 * one + part), (4 * one, 5 * one)]).collect();
        let expected = [
            (5, PIECE),
            (5 + one, PIECE),
            (5 + 2 * one, part as usize),
            (4 * one, PIECE),
        ];
        assert_eq!(found, expected);
        assert_eq!(pieces(&[]).count(), 0);
    }
}
