//! Checks that the output of `docker save` holds a whole image, and whether its layers are compressed.
//!
//! With the containerd store, a pull does not download the layers that are already unpacked. `docker save` then leaves
//! the image's layers out and still exits with 0, and `docker load` may accept the result (moby issue 49473).

use std::collections::BTreeSet;
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use bytes::{Buf as _, Bytes};
use serde::Deserialize;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;

/// The two lists in an archive have a few hundred bytes.
const LIST_BYTES_MAX: u64 = 1 << 20;

/// Every tar archive has this text at this offset, and an uncompressed layer is a tar archive.
const TAR_MAGIC: &[u8] = b"ustar";
const TAR_MAGIC_OFFSET: usize = 257;

/// The layers that an archive may have.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Layers {
    Any,
    CompressedOnly,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Contents {
    Whole,
    /// The inspection has ended at the first uncompressed layer, because only compressed ones were allowed.
    Uncompressed,
    /// The digest is the one under which a registry has the image, if the archive names it.
    Incomplete {
        digest: Option<String>,
    },
}

/// An entry of `manifest.json`, which names the files of one image.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Image {
    config: PathBuf,
    layers: Option<Vec<PathBuf>>,
}

/// The file `index.json`.
#[derive(Deserialize)]
struct Index {
    manifests: Vec<Descriptor>,
}

#[derive(Deserialize)]
struct Descriptor {
    digest: String,
}

/// Reads an archive on a thread of its own while it is being received.
pub(super) struct Inspection {
    chunks: mpsc::Sender<Bytes>,
    result: JoinHandle<io::Result<Contents>>,
}

impl Inspection {
    pub(super) fn begin(allowed: Layers) -> Self {
        let (chunks, receiver) = mpsc::channel(2);
        let reader = ChunkReader {
            receiver,
            rest: Bytes::new(),
        };
        let result = tokio::task::spawn_blocking(move || inspect(reader, allowed));
        Self { chunks, result }
    }

    /// Returns false once the result is known, which is at the archive's end at the latest.
    pub(super) async fn add(&self, chunk: Bytes) -> bool {
        self.chunks.send(chunk).await.is_ok()
    }

    pub(super) async fn finish(self) -> io::Result<Contents> {
        drop(self.chunks);
        self.result.await?
    }
}

struct ChunkReader {
    receiver: mpsc::Receiver<Bytes>,
    rest: Bytes,
}

impl Read for ChunkReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.rest.is_empty() {
            match self.receiver.blocking_recv() {
                Some(chunk) => self.rest = chunk,
                None => return Ok(0),
            }
        }
        let length = buffer.len().min(self.rest.len());
        self.rest.copy_to_slice(&mut buffer[..length]);
        Ok(length)
    }
}

fn is_tar_archive(file: impl Read) -> io::Result<bool> {
    let mut start = Vec::new();
    let length = TAR_MAGIC_OFFSET + TAR_MAGIC.len();
    file.take(length as u64).read_to_end(&mut start)?;
    Ok(start.get(TAR_MAGIC_OFFSET..) == Some(TAR_MAGIC))
}

fn inspect(archive: impl Read, allowed: Layers) -> io::Result<Contents> {
    let mut files = BTreeSet::new();
    let mut images: Vec<Image> = Vec::new();
    let mut index: Option<Index> = None;
    for entry in tar::Archive::new(archive).entries()? {
        let entry = entry?;
        let path = entry.path()?.into_owned();
        if path == Path::new("manifest.json") {
            let listed: Option<Vec<Image>> = serde_json::from_reader(entry.take(LIST_BYTES_MAX))?;
            images = listed.unwrap_or_default();
        } else if path == Path::new("index.json") {
            index = serde_json::from_reader(entry.take(LIST_BYTES_MAX)).ok();
        } else if allowed == Layers::CompressedOnly && is_tar_archive(entry)? {
            return Ok(Contents::Uncompressed);
        }
        files.insert(path);
    }
    let is_whole = |image: &Image| {
        let mut needed = image.layers.iter().flatten().chain([&image.config]);
        needed.all(|path| files.contains(path))
    };
    if !images.is_empty() && images.iter().all(is_whole) {
        return Ok(Contents::Whole);
    }
    let descriptor = index.and_then(|index| index.manifests.into_iter().next());
    Ok(Contents::Incomplete {
        digest: descriptor.map(|descriptor| descriptor.digest),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const MANIFEST: (&str, &str) = (
        "manifest.json",
        r#"[{"Config": "blobs/c", "Layers": ["blobs/1", "blobs/2"]}]"#,
    );
    const INDEX: (&str, &str) = ("index.json", r#"{"manifests": [{"digest": "sha256:ab"}]}"#);

    async fn contents_of(files: &[(&str, &str)]) -> Contents {
        contents_with(Layers::Any, files).await
    }

    async fn contents_with(allowed: Layers, files: &[(&str, &str)]) -> Contents {
        let mut archive = tar::Builder::new(Vec::new());
        for (path, text) in files {
            let mut header = tar::Header::new_gnu();
            header.set_size(text.len() as u64);
            archive.append_data(&mut header, path, text.as_bytes()).unwrap();
        }
        let inspection = Inspection::begin(allowed);
        for chunk in archive.into_inner().unwrap().chunks(700) {
            inspection.add(Bytes::copy_from_slice(chunk)).await;
        }
        inspection.finish().await.unwrap()
    }

    #[tokio::test]
    async fn an_archive_is_whole_only_with_every_file_that_its_manifest_names() {
        let [config, first, second] = ["blobs/c", "blobs/1", "blobs/2"].map(|path| (path, "data"));
        assert_eq!(contents_of(&[config, first, second, MANIFEST]).await, Contents::Whole);
        let incomplete = Contents::Incomplete {
            digest: Some("sha256:ab".to_owned()),
        };
        assert_eq!(contents_of(&[config, second, INDEX, MANIFEST]).await, incomplete);
        assert_eq!(contents_of(&[INDEX, ("manifest.json", "null")]).await, incomplete);
        assert_eq!(contents_of(&[INDEX]).await, incomplete);
        assert_eq!(contents_of(&[]).await, Contents::Incomplete { digest: None });
    }

    #[tokio::test]
    async fn an_uncompressed_layer_is_reported_only_where_it_is_not_allowed() {
        let layer = format!("{}ustar{}", "x".repeat(257), "x".repeat(900));
        let mut files = [("blobs/c", "{}"), ("blobs/1", "gzip"), ("blobs/2", &layer), MANIFEST];
        assert_eq!(contents_with(Layers::Any, &files).await, Contents::Whole);
        assert_eq!(
            contents_with(Layers::CompressedOnly, &files).await,
            Contents::Uncompressed
        );
        files[2].1 = "gzip";
        assert_eq!(contents_with(Layers::CompressedOnly, &files).await, Contents::Whole);
    }
}
