//! Sends a large frame in parts, between which heartbeats can pass.
//!
//! One entry can hold 1 MiB, which takes a line of 5 Mbit/s longer than a lease lasts. Without parts, the leader would
//! lose its lease whenever it depends on such a line.

use super::frames::{self, invalid};
use crate::raft::wire::{MAX_HEADER, MAX_PAYLOAD, frame_head};
use bytes::Bytes;
use holdfast_proto::stream::frame::Body;
use holdfast_proto::stream::{Frame, Part};
use std::io;
use tokio::io::AsyncRead;

/// The payload of one part. It takes a quarter of a second at 1 Mbit/s.
pub(super) const PART_BYTES: usize = 32 << 10;

/// Returns the parts of a frame, each with its payload.
pub(super) fn split(frame: &Frame, payload: &[Bytes]) -> impl Iterator<Item = (Frame, Bytes)> + use<> {
    let mut whole = frame_head(frame, payload.iter().map(Bytes::len).sum()).to_vec();
    for piece in payload {
        whole.extend_from_slice(piece);
    }
    let mut rest = Bytes::from(whole);
    std::iter::from_fn(move || {
        if rest.is_empty() {
            return None;
        }
        let piece = rest.split_to(PART_BYTES.min(rest.len()));
        let is_last = rest.is_empty();
        let body = Some(Body::Part(Part { is_last }));
        Some((Frame { body }, piece))
    })
}

/// Reads the frames of one connection, and joins those that arrive in parts.
#[derive(Default)]
pub(super) struct Reader {
    /// The parts of the unfinished frame.
    unfinished: Vec<u8>,
}

impl Reader {
    /// Returns the next whole frame. An end of the stream is `UnexpectedEof`.
    pub(super) async fn read(&mut self, stream: &mut (impl AsyncRead + Unpin)) -> io::Result<(Frame, Bytes)> {
        loop {
            let (frame, payload) = frames::read(stream).await?;
            let Some(Body::Part(part)) = frame.body else {
                return Ok((frame, payload));
            };
            if self.unfinished.len() + payload.len() > size_of::<u64>() + MAX_HEADER + MAX_PAYLOAD {
                return Err(invalid("the parts of a frame are too large"));
            }
            self.unfinished.extend_from_slice(&payload);
            if part.is_last {
                let whole = std::mem::take(&mut self.unfinished);
                return frames::read(&mut whole.as_slice()).await.map_err(invalid);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::runtime::net::frames::Batch;
    use holdfast_proto::stream::SyncNow;

    fn frame(synced_only: bool) -> Frame {
        Frame {
            body: Some(Body::SyncNow(SyncNow { synced_only })),
        }
    }

    #[tokio::test]
    async fn small_frames_pass_between_the_parts_of_a_large_one() {
        let payload = [Bytes::from(vec![1; 70_000]), Bytes::from(vec![2; 40_000])];
        let (mut batch, mut sent) = (Batch::default(), Vec::new());
        for (part, piece) in split(&frame(true), &payload) {
            batch.put(&mut sent, &frame(false), &[]).await.unwrap();
            batch.put(&mut sent, &part, &[piece]).await.unwrap();
        }
        batch.flush(&mut sent).await.unwrap();
        let (mut reader, mut stream) = (Reader::default(), sent.as_slice());
        for _ in 0..4 {
            assert_eq!(reader.read(&mut stream).await.unwrap(), (frame(false), Bytes::new()));
        }
        assert_eq!(
            reader.read(&mut stream).await.unwrap(),
            (frame(true), payload.concat().into())
        );
        assert!(stream.is_empty());
    }
}
