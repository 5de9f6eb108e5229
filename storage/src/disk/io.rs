//! Requests for [`Disk::run`](super::Disk::run), which keeps several of them in flight. A request owns its file and its
//! buffer, so both stay valid for as long as the kernel may use them.

use super::DiskFile;
use super::buffer::{Buffer, POOLED_MAX};
use std::io;
use std::sync::Arc;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// Fills the buffer. Bytes past the end of the file read as zeros.
    Read,
    Write,
    /// Does what `DiskFile::sync_data` does.
    Sync,
}

pub struct Io<F> {
    pub kind: Kind,
    pub file: Arc<F>,
    pub offset: u64,
    pub buffer: Buffer,
    /// A number of the caller's choice, by which it recognises the request.
    pub tag: u64,
}

/// A request and its outcome.
pub type Completed<F> = (Io<F>, io::Result<()>);

impl<F: DiskFile> Io<F> {
    pub fn read(file: Arc<F>, offset: u64, len: usize, tag: u64) -> Self {
        Self {
            kind: Kind::Read,
            file,
            offset,
            buffer: Buffer::new(len),
            tag,
        }
    }

    pub fn sync(file: Arc<F>, tag: u64) -> Self {
        Self {
            kind: Kind::Sync,
            ..Self::read(file, 0, 0, tag)
        }
    }

    /// Carries out the request with a plain system call.
    pub fn perform(mut self) -> Completed<F> {
        let outcome = match self.kind {
            Kind::Read => {
                let read = self.file.read_at(&mut self.buffer, self.offset);
                read.map(|len| self.buffer[len..].fill(0))
            }
            Kind::Write => self.file.write_at(&self.buffer, self.offset),
            Kind::Sync => self.file.sync_data(),
        };
        (self, outcome)
    }
}

/// Whole blocks that are to be written to a file that is open for direct I/O.
pub struct DirectWrite<'a, F> {
    pub file: Arc<F>,
    pub offset: u64,
    pub data: &'a [u8],
    pub tag: u64,
}

/// Turns writes into requests with aligned buffers. The data is copied only when the iterator yields its request.
/// Adjacent writes share a request.
pub fn pack<'a, F: DiskFile>(mut writes: &'a [DirectWrite<'a, F>]) -> impl Iterator<Item = Io<F>> {
    std::iter::from_fn(move || {
        let first = writes.first()?;
        let mut len = first.data.len();
        let continues = |next: &&DirectWrite<'_, F>| {
            let is_adjacent = Arc::ptr_eq(&next.file, &first.file) && next.offset == first.offset + len as u64;
            let is_joined = is_adjacent && len + next.data.len() <= POOLED_MAX;
            len += if is_joined { next.data.len() } else { 0 };
            is_joined
        };
        let (joined, later) = writes.split_at(1 + writes[1..].iter().take_while(continues).count());
        writes = later;
        let mut buffer = Buffer::new(len);
        for write in joined {
            buffer[(write.offset - first.offset) as usize..][..write.data.len()].copy_from_slice(write.data);
        }
        Some(Io {
            kind: Kind::Write,
            file: first.file.clone(),
            offset: first.offset,
            buffer,
            tag: first.tag,
        })
    })
}
