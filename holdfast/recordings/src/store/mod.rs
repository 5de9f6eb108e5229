//! The storage of an archive: an S3 bucket or a directory. It makes no decisions, and every access has a time limit.

mod directory;
mod http;
mod s3;
mod tls;

pub(crate) use directory::file_system_of;
pub use http::Rejection;

use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use futures::stream::{self, LocalBoxStream, StreamExt as _, TryStreamExt as _};
use holdfast_config::recordings::{Archive as Settings, Location};
use holdfast_proto::recordings::KnownArchive;

use crate::{Error, Hash, Result};

const ANSWER_WITHIN: Duration = Duration::from_secs(20);
/// An access may take `ANSWER_WITHIN`, and one second more for each of this many bytes that it writes.
const SLOWEST_BYTES_PER_S: u64 = 64 << 10;
/// The size at which `read_small` stops reading.
const SMALL_MAX: usize = 1 << 20;

/// The content of an object, as a stream.
pub type Pieces<'a> = LocalBoxStream<'a, Result<Bytes>>;

pub struct Stat {
    pub size: u64,
    pub modified_unix_s: i64,
    /// The hash with which the object was uploaded.
    pub label: Option<Hash>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Mode {
    /// The write fails if the object exists.
    Create,
    Replace,
}

/// Reads and writes the objects of an archive. A result of `None` always means that the object does not exist.
#[async_trait(?Send)]
pub trait Store {
    async fn stat(&self, name: &str) -> Result<Option<Stat>>;
    async fn read(&self, name: &str) -> Result<Option<Pieces<'static>>>;
    /// Writes an object, which appears only if `content` ends without an error. `label` is the hash of the content, and
    /// is stored with it. Only recordings have a label.
    async fn put(&self, name: &str, label: Option<&Hash>, size: u64, content: Pieces<'_>, mode: Mode) -> Result<()>;
    /// Deletes the object if it exists, and what an unfinished upload of it has left.
    async fn delete(&self, name: &str) -> Result<()>;
    /// The names of all objects below a directory.
    fn list(&self, directory: &str) -> LocalBoxStream<'_, Result<String>>;
}

impl dyn Store + '_ {
    /// Like `read`, but an object that was uploaded with another hash counts as absent.
    pub(crate) async fn read_labelled(&self, name: &str, hash: &Hash) -> Result<Option<Pieces<'static>>> {
        match self.stat(name).await {
            Ok(Some(Stat { label: Some(label), .. })) if label != *hash => Ok(None),
            _ => self.read(name).await,
        }
    }

    /// Downloads the object and hashes it.
    pub(crate) async fn hash(&self, name: &str) -> Result<Option<Hash>> {
        let Some(mut pieces) = self.read(name).await? else {
            return Ok(None);
        };
        let mut hasher = blake3::Hasher::new();
        while let Some(piece) = pieces.try_next().await? {
            hasher.update(&piece);
        }
        Ok(Some(hasher.finalize().into()))
    }

    /// Reads a small object, such as the archive's marker or an index entry, into memory.
    pub(crate) async fn read_small(&self, name: &str) -> Result<Option<Vec<u8>>> {
        let Some(mut pieces) = self.read(name).await? else {
            return Ok(None);
        };
        let mut content = Vec::new();
        while content.len() < SMALL_MAX
            && let Some(piece) = pieces.try_next().await?
        {
            content.extend_from_slice(&piece);
        }
        Ok(Some(content))
    }

    pub(crate) async fn put_small(&self, name: &str, content: Bytes, mode: Mode) -> Result<()> {
        self.put(
            name,
            None,
            content.len() as u64,
            stream::iter([Ok(content)]).boxed_local(),
            mode,
        )
        .await
    }
}

/// Reads the credentials and certificates, but does not contact the archive.
pub fn open(settings: &Settings) -> Result<Box<dyn Store>> {
    Ok(match &settings.location {
        Location::Directory(path) => Box::new(directory::Directory(path.clone())),
        Location::S3 { bucket, prefix } => Box::new(s3::Bucket::open(settings, bucket, prefix)?),
    })
}

/// The address of the configured archive, without an identity.
pub fn address(settings: &Settings) -> KnownArchive {
    let is_s3 = matches!(settings.location, Location::S3 { .. });
    KnownArchive {
        url: settings.location.url(),
        endpoint: settings.endpoint.clone().filter(|_| is_s3).unwrap_or_default(),
        ..KnownArchive::default()
    }
}

/// Tests access to the archive without changing it. Returns the archive's id, if it has a marker.
pub async fn probe(settings: &Settings, limit: Duration) -> Result<Option<String>> {
    limited(limit, crate::archive::marker(&*open(settings)?)).await?
}

async fn limited<T>(limit: Duration, work: impl Future<Output = T>) -> Result<T> {
    let outcome = tokio::time::timeout(limit, work).await;
    outcome.map_err(|_| Error::Unreachable(format!("the archive did not answer within {} s", limit.as_secs())))
}

/// Runs an access with a time limit that grows with the number of bytes that it writes.
async fn with_time_limit<T>(bytes: u64, work: impl Future<Output = T>) -> Result<T> {
    limited(ANSWER_WITHIN + Duration::from_secs(bytes / SLOWEST_BYTES_PER_S), work).await
}

fn parse_label(text: &[u8]) -> Option<Hash> {
    blake3::Hash::from_hex(text.get(..64)?).ok().map(Into::into)
}
