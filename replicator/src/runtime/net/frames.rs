//! Reads and writes the frames of the replication stream. A frame consists of the header's length and the payload's
//! length (each a little-endian u32), a protobuf header and the payload.

use crate::raft::wire::{MAX_HEADER, MAX_PAYLOAD, frame_head};
use bytes::{BufMut, Bytes, BytesMut};
use holdfast_proto::stream::Frame;
use prost::Message as _;
use std::io;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

pub(super) fn invalid(why: impl std::fmt::Display) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, why.to_string())
}

/// Buffers frames so that they are written with one call and one flush.
#[derive(Default)]
pub(super) struct Batch {
    /// The frame heads and the small pieces of payload that have not been written yet.
    buffer: BytesMut,
    /// The bytes written since this task last yielded.
    written: usize,
}

/// Pieces of at least this size are written without copying. Smaller ones are buffered.
const BUFFER_BELOW: usize = 16 << 10;
/// The limit of the buffer. Urgent messages can overtake only what is not buffered yet.
const BUFFER_MAX: usize = 256 << 10;
/// The writer yields after this many bytes. The connections share a thread with the loop, for which every client waits.
/// A socket that accepts a peer's whole backlog would otherwise block the loop while it is encrypted.
const YIELD_AFTER_BYTES: usize = 256 << 10;

impl Batch {
    /// Adds a frame. It may be written in part or not at all until `flush` is called.
    pub(super) async fn put(
        &mut self,
        stream: &mut (impl AsyncWrite + Unpin),
        frame: &Frame,
        payload: &[Bytes],
    ) -> io::Result<()> {
        let len = payload.iter().map(Bytes::len).sum();
        self.buffer.extend_from_slice(&frame_head(frame, len));
        for piece in payload {
            if piece.len() < BUFFER_BELOW {
                self.buffer.extend_from_slice(piece);
            } else {
                // The buffered bytes precede this piece in the stream, so they are written first.
                self.write(stream).await?;
                self.write_yielding(stream, piece).await?;
            }
        }
        if self.buffer.len() >= BUFFER_MAX {
            self.write(stream).await?;
        }
        Ok(())
    }

    async fn write(&mut self, stream: &mut (impl AsyncWrite + Unpin)) -> io::Result<()> {
        if !self.buffer.is_empty() {
            let mut buffer = std::mem::take(&mut self.buffer);
            self.write_yielding(stream, &buffer).await?;
            buffer.clear();
            self.buffer = buffer;
        }
        Ok(())
    }

    /// Writes the bytes, and yields to the other tasks after every `YIELD_AFTER_BYTES` bytes.
    async fn write_yielding(&mut self, stream: &mut (impl AsyncWrite + Unpin), bytes: &[u8]) -> io::Result<()> {
        for part in bytes.chunks(YIELD_AFTER_BYTES) {
            stream.write_all(part).await?;
            self.written += part.len();
            if self.written >= YIELD_AFTER_BYTES {
                self.written = 0;
                tokio::task::yield_now().await;
            }
        }
        Ok(())
    }

    pub(super) async fn flush(&mut self, stream: &mut (impl AsyncWrite + Unpin)) -> io::Result<()> {
        self.write(stream).await?;
        self.written = 0;
        stream.flush().await
    }
}

/// A frame's buffer starts at this size and doubles as bytes arrive, so a declared length alone allocates no more. A
/// typical frame fits in the first step.
const READ_STEP_BYTES: usize = (1 << 20) + (128 << 10);

/// Reads the next frame. An end of the stream is `UnexpectedEof`, even between frames.
pub(super) async fn read(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<(Frame, Bytes)> {
    read_within(stream, MAX_HEADER, MAX_PAYLOAD).await
}

/// Like `read`, for frames that are known to be small.
pub(super) async fn read_within(
    stream: &mut (impl AsyncRead + Unpin),
    header_max: usize,
    payload_max: usize,
) -> io::Result<(Frame, Bytes)> {
    let lengths = stream.read_u64_le().await?;
    let (header, payload) = (lengths as u32 as usize, (lengths >> 32) as usize);
    if header > header_max || payload > payload_max {
        return Err(invalid(format!(
            "a frame of {header} + {payload} bytes is too large; the peer does not use Holdfast's replication protocol"
        )));
    }
    let mut bytes = BytesMut::new();
    while bytes.len() < header + payload {
        let have = bytes.len();
        let step = (header + payload).min((2 * have).max(READ_STEP_BYTES)) - have;
        // The buffer is not zeroed first, because that took 6 % of a busy standby's loop time.
        bytes.reserve(step);
        let mut left = (&mut bytes).limit(step);
        while left.has_remaining_mut() {
            if stream.read_buf(&mut left).await? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
    }
    let mut bytes = bytes.freeze();
    let frame = Frame::decode(bytes.split_to(header)).map_err(invalid)?;
    Ok((frame, bytes))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::cell::Cell;
    use std::rc::Rc;

    /// A socket that takes everything at once never makes its writer wait.
    #[tokio::test(flavor = "current_thread")]
    async fn a_busy_writer_yields_to_other_tasks() {
        let (mut stream, _other_end) = tokio::io::duplex(64 << 20);
        let turns = Rc::new(Cell::new(0));
        let counted = turns.clone();
        let local = tokio::task::LocalSet::new();
        local.spawn_local(async move {
            loop {
                counted.set(counted.get() + 1);
                tokio::task::yield_now().await;
            }
        });
        let entries = vec![Bytes::from(vec![7; 1 << 20]); 8];
        let write = async { Batch::default().put(&mut stream, &Frame::default(), &entries).await };
        local.run_until(write).await.unwrap();
        assert!(
            turns.get() >= 8 * (1 << 20) / YIELD_AFTER_BYTES,
            "{} turns",
            turns.get()
        );
    }
}
