//! The archive: an S3 bucket or a directory. Every access has a time limit, and no error contains credentials.

use std::fmt::Write as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, ensure};
use bytes::Bytes;
use futures::stream::{self, BoxStream, StreamExt as _};
use holdfast_config::recordings::{AccessKey, Archive, Location};
use object_store::aws::AmazonS3Builder;
use object_store::local::LocalFileSystem;
use object_store::path::Path;
use object_store::{
    Attribute, Attributes, Certificate, ClientOptions, GetResultPayload, MultipartUpload, ObjectStore,
    ObjectStoreExt as _, PutPayload, RetryConfig,
};
use tokio::io::AsyncReadExt as _;

use super::records::{Hash, PIECE, hex};
use crate::escape::{self, printable};

const ANSWER_WITHIN: Duration = Duration::from_secs(20);
/// An upload may take `ANSWER_WITHIN`, and a second more for each of so many bytes.
const SLOWEST_BYTES_PER_S: usize = 64 << 10;
/// In a directory, the hash of `NAME` is in `NAME.blake3`, in the format of `b3sum`.
const HASH_SUFFIX: &str = ".blake3";
/// This leaves room in a file name for the hash, its suffix and the suffix of an unfinished upload.
const NAME_MAX: usize = 200;
/// S3 allows 1024 bytes, including the prefix.
const OBJECT_MAX: usize = 800;

pub(super) struct Objects {
    store: Box<dyn ObjectStore>,
    prefix: String,
    directory: Option<PathBuf>,
    /// The inode number that the directory had when it was opened.
    directory_inode: u64,
    key: Option<AccessKey>,
    pub(super) url: String,
}

/// The objects in which a content may be stored: its path, and, if another content is there, a name with its hash.
pub(super) fn names(path: &[u8], hash: &Hash) -> Vec<String> {
    let mut plain = Vec::from_iter(path.split(|byte| *byte == b'/').map(encode)).join("/");
    if plain.len() > OBJECT_MAX {
        plain = format!("long-paths/{}", blake3::hash(path).to_hex());
    }
    let name_at = plain.rfind('/').map_or(0, |slash| slash + 1);
    let dot = plain
        .rfind('.')
        .filter(|dot| *dot > name_at && !plain.ends_with(HASH_SUFFIX));
    let (stem, extension) = plain.split_at(dot.unwrap_or(plain.len()));
    let unique = format!("{stem}.{}{extension}", &hex(hash)[..16]);
    if plain.ends_with(HASH_SUFFIX) {
        vec![unique]
    } else {
        vec![plain, unique]
    }
}

/// Percent-encodes what an object's name cannot contain, and shortens a long name.
fn encode(name: &[u8]) -> String {
    let mut encoded = String::new();
    let percent = |encoded: &mut String, bytes: &[u8]| {
        for byte in bytes {
            let _ = write!(encoded, "%{byte:02X}");
        }
    };
    for chunk in name.utf8_chunks() {
        for c in chunk.valid().chars() {
            if c.is_control() || "%#\\".contains(c) {
                percent(&mut encoded, c.encode_utf8(&mut [0; 4]).as_bytes());
            } else {
                encoded.push(c);
            }
        }
        percent(&mut encoded, chunk.invalid());
    }
    if encoded.len() > NAME_MAX {
        let end = (0..NAME_MAX - 20).rfind(|end| encoded.is_char_boundary(*end));
        encoded.truncate(end.unwrap_or(0));
        let _ = write!(encoded, "-{}", &blake3::hash(name).to_hex()[..16]);
    }
    encoded
}

/// Reduces a server's error document, which may repeat the request's credentials, to its error code.
fn without_secrets(message: &str, key: Option<&AccessKey>) -> String {
    let mut text = message.to_owned();
    if let Some((start, body)) = message.split_once("status code: ") {
        let status = body.split(':').next().unwrap_or_default();
        let code = body.split_once("<Code>").and_then(|(_, rest)| rest.split('<').next());
        text = format!("{start}status code: {status} {}", code.unwrap_or_default());
    }
    for secret in key
        .into_iter()
        .flat_map(|key| [Some(&key.secret), key.token.as_ref(), Some(&key.id)])
        .flatten()
    {
        text = text.replace(secret.expose(), "<secret>");
    }
    printable(text.trim_end())
}

async fn within<T>(limit: Duration, work: impl Future<Output = T>) -> Result<T> {
    let outcome = tokio::time::timeout(limit, work).await;
    outcome.map_err(|_| anyhow!("the archive did not answer within {} s", limit.as_secs()))
}

/// Returns the builder with the configured credentials. Without any it would ask the instance metadata service.
fn with_credentials(builder: AmazonS3Builder, archive: &Archive) -> Result<(AmazonS3Builder, Option<AccessKey>)> {
    if archive.instance_metadata {
        return Ok(match &archive.metadata_endpoint {
            Some(endpoint) => (builder.with_metadata_endpoint(endpoint), None),
            None => (builder, None),
        });
    }
    let key = (archive.access_key()?).or_else(|| AccessKey::from_variables(|name| std::env::var(name).ok()));
    let key = key.context(
        "there are no credentials; set archive.credentials_file, or AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY in the \
         daemon's environment",
    )?;
    let mut builder = (builder.with_access_key_id(key.id.expose())).with_secret_access_key(key.secret.expose());
    if let Some(token) = &key.token {
        builder = builder.with_token(token.expose());
    }
    Ok((builder, Some(key)))
}

fn s3(archive: &Archive, bucket: &str) -> Result<(Box<dyn ObjectStore>, Option<AccessKey>)> {
    // The HTTP client needs a default for the whole process. This fails only if there is one already.
    let _ = tokio_rustls::rustls::crypto::ring::default_provider().install_default();
    let is_plain = (archive.endpoint.as_ref()).is_some_and(|endpoint| endpoint.starts_with("http://"));
    let mut options = (ClientOptions::new().with_timeout_disabled())
        .with_allow_http(is_plain)
        .with_no_system_certificates(is_plain || archive.ca.is_some());
    for authority in archive.authorities()?.into_iter().flatten() {
        options = options.with_root_certificate(Certificate::from_der(&authority)?);
    }
    // The library would log each failure that it retries, and a repeated upload could send a file twice.
    let no_retries = RetryConfig {
        max_retries: 0,
        ..RetryConfig::default()
    };
    let mut builder = (AmazonS3Builder::new().with_bucket_name(bucket))
        .with_client_options(options)
        .with_retry(no_retries)
        .with_disable_bulk_delete(true);
    if let Some(endpoint) = &archive.endpoint {
        builder = builder.with_endpoint(endpoint);
    }
    if let Some(region) = &archive.region {
        builder = builder.with_region(region);
    }
    let (builder, key) = with_credentials(builder, archive)?;
    Ok((Box::new(builder.build()?), key))
}

impl Objects {
    pub(super) async fn open(archive: &Archive) -> Result<Self> {
        let archive = archive.clone();
        let open = move || -> Result<Self> {
            let url = archive.location.url();
            Ok(match &archive.location {
                Location::Directory(path) => {
                    ensure!(path.is_dir(), "the directory {} does not exist", escape::path(path));
                    Self {
                        store: Box::new(LocalFileSystem::new_with_prefix(path)?.with_fsync(true)),
                        prefix: String::new(),
                        directory: Some(path.clone()),
                        directory_inode: path.metadata()?.ino(),
                        key: None,
                        url,
                    }
                }
                Location::S3 { bucket, prefix } => {
                    let (store, key) = s3(&archive, bucket)?;
                    Self {
                        store,
                        prefix: prefix.clone(),
                        directory: None,
                        directory_inode: 0,
                        key,
                        url,
                    }
                }
            })
        };
        within(ANSWER_WITHIN, tokio::task::spawn_blocking(open)).await??
    }

    fn path(&self, object: &str) -> Result<Path> {
        Ok(Path::parse(format!("{}/{object}", self.prefix))?)
    }

    fn failed(&self, error: &object_store::Error) -> anyhow::Error {
        let mut message = error.to_string();
        let causes = std::iter::successors(std::error::Error::source(error), |&cause| cause.source());
        if let Some(cause) = causes
            .last()
            .map(ToString::to_string)
            .filter(|cause| !message.contains(cause))
        {
            message = format!("{message}: {cause}");
        }
        anyhow!(without_secrets(&message, self.key.as_ref()))
    }

    async fn call<T>(&self, bytes: usize, call: impl Future<Output = object_store::Result<T>>) -> Result<T> {
        let limit = ANSWER_WITHIN + Duration::from_secs((bytes / SLOWEST_BYTES_PER_S) as u64);
        within(limit, call).await?.map_err(|error| self.failed(&error))
    }

    /// Like `call`, with `None` for an object that does not exist in an archive that does.
    async fn find<T>(&self, call: impl Future<Output = object_store::Result<T>>) -> Result<Option<T>> {
        match within(ANSWER_WITHIN, call).await? {
            Err(error @ object_store::Error::NotFound { .. }) if !error.to_string().contains("NoSuchBucket") => {
                self.ensure_directory().await.map(|()| None)
            }
            found => found.map(Some).map_err(|error| self.failed(&error)),
        }
    }

    /// The library would create a missing directory, and so fill the local disk while the archive is not mounted.
    async fn ensure_directory(&self) -> Result<()> {
        if let Some(directory) = &self.directory {
            let found = within(ANSWER_WITHIN, tokio::fs::metadata(directory)).await?;
            let shown = escape::path(directory);
            let found = found.with_context(|| format!("cannot use the directory {shown}"))?;
            ensure!(
                found.ino() == self.directory_inode,
                "the directory {shown} was replaced"
            );
        }
        Ok(())
    }

    /// Deletes the object and the directories above it if the archive went away during the upload, and the library has
    /// created it again.
    async fn undo_if_recreated(&self, object: &str) -> Result<()> {
        let outcome = self.ensure_directory().await;
        if let (Some(directory), Err(_)) = (&self.directory, &outcome) {
            let (directory, path) = (directory.clone(), directory.join(object));
            let undo = move || {
                if std::fs::remove_file(&path).is_ok() {
                    for above in path
                        .ancestors()
                        .skip(1)
                        .take_while(|above| above.starts_with(&directory))
                    {
                        let _ = std::fs::remove_dir(above);
                    }
                }
            };
            let _ = within(ANSWER_WITHIN, tokio::task::spawn_blocking(undo)).await;
        }
        outcome
    }

    /// Deletes what a node that failed during an upload has left in a directory.
    async fn delete_unfinished(&self, object: &str) -> Result<()> {
        let Some(directory) = &self.directory else {
            return Ok(());
        };
        for name in [object.to_owned(), format!("{object}{HASH_SUFFIX}")] {
            for number in 1.. {
                let removal = tokio::fs::remove_file(directory.join(format!("{name}#{number}")));
                if within(ANSWER_WITHIN, removal).await?.is_err() {
                    break;
                }
            }
        }
        Ok(())
    }

    fn attributes(&self, hash: &Hash) -> Attributes {
        let mut attributes = Attributes::new();
        if self.directory.is_none() {
            attributes.insert(Attribute::Metadata("blake3".into()), hex(hash).into());
        }
        attributes
    }

    pub(super) async fn size(&self, object: &str) -> Result<Option<u64>> {
        let found = self.find(self.store.head(&self.path(object)?)).await?;
        Ok(found.map(|found| found.size))
    }

    /// Returns `None` if the object does not exist. Read the stream with `next`.
    pub(super) async fn read(&self, object: &str) -> Result<Option<BoxStream<'_, Result<Bytes>>>> {
        let Some(found) = self.find(self.store.get(&self.path(object)?)).await? else {
            return Ok(None);
        };
        Ok(Some(match found.payload {
            GetResultPayload::Stream(pieces) => pieces.map(|piece| piece.map_err(|error| self.failed(&error))).boxed(),
            GetResultPayload::File(file, _) => {
                // A verification must read what the storage has, not what this machine has cached.
                let _ = rustix::fs::fadvise(&file, 0, None, rustix::fs::Advice::DontNeed);
                let next = |mut file: tokio::fs::File| async move {
                    let mut piece = Vec::with_capacity(PIECE);
                    let len = file.read_buf(&mut piece).await?;
                    Ok((len > 0).then(|| (Bytes::from(piece), file)))
                };
                stream::try_unfold(tokio::fs::File::from_std(file), next).boxed()
            }
        }))
    }

    /// Reads the object back. Returns `None` if it does not exist.
    pub(super) async fn hash(&self, object: &str) -> Result<Option<Hash>> {
        let Some(mut pieces) = self.read(object).await? else {
            return Ok(None);
        };
        let mut hasher = blake3::Hasher::new();
        while let Some(piece) = next(&mut pieces).await? {
            hasher.update(&piece);
        }
        Ok(Some(hasher.finalize().into()))
    }

    pub(super) async fn put(&self, object: &str, hash: &Hash, content: PutPayload) -> Result<()> {
        self.delete_unfinished(object).await?;
        self.ensure_directory().await?;
        let (path, bytes) = (self.path(object)?, content.content_length());
        let put = self.store.put_opts(&path, content, self.attributes(hash).into());
        self.call(bytes, put).await?;
        self.undo_if_recreated(object).await
    }

    pub(super) async fn begin_parts(&self, object: &str, hash: &Hash) -> Result<Box<dyn MultipartUpload>> {
        self.delete_unfinished(object).await?;
        self.ensure_directory().await?;
        let path = self.path(object)?;
        self.call(0, self.store.put_multipart_opts(&path, self.attributes(hash).into()))
            .await
    }

    pub(super) async fn put_part(&self, upload: &mut dyn MultipartUpload, part: PutPayload) -> Result<()> {
        self.call(part.content_length(), upload.put_part(part)).await
    }

    pub(super) async fn complete(&self, upload: &mut dyn MultipartUpload, size: u64) -> Result<()> {
        // A directory is synced only now, which is much faster than the slowest upload.
        self.call(size as usize / 16, upload.complete()).await.map(drop)
    }

    pub(super) async fn abort(&self, upload: &mut dyn MultipartUpload) {
        // The failure that led here is the one to report.
        let _ = self.call(0, upload.abort()).await;
    }

    /// Stores the hash next to the object in a directory. In S3 it is part of the object's metadata.
    pub(super) async fn put_hash(&self, object: &str, hash: &Hash) -> Result<()> {
        if self.directory.is_none() {
            return Ok(());
        }
        let line = format!("{}  {}\n", hex(hash), object.rsplit('/').next().unwrap_or(object));
        self.put(&format!("{object}{HASH_SUFFIX}"), hash, line.into()).await
    }

    pub(super) async fn delete(&self, object: &str) -> Result<()> {
        self.delete_unfinished(object).await?;
        self.find(self.store.delete(&self.path(object)?)).await?;
        if self.directory.is_some() {
            self.find(self.store.delete(&self.path(&format!("{object}{HASH_SUFFIX}"))?))
                .await?;
        }
        Ok(())
    }
}

pub(super) async fn next(pieces: &mut BoxStream<'_, Result<Bytes>>) -> Result<Option<Bytes>> {
    within(ANSWER_WITHIN, pieces.next()).await?.transpose()
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead as _, BufReader, Write as _};
    use std::net::TcpListener;
    use std::sync::mpsc::{Receiver, channel};

    use super::*;

    #[test]
    fn every_path_gets_valid_names_of_its_own() {
        let hash = [0xab; 32];
        assert_eq!(
            names(b"a.b/c d.wav", &hash),
            ["a.b/c d.wav", "a.b/c d.abababababababab.wav"]
        );
        assert_eq!(names(b"a.b/.c", &hash)[1], "a.b/.c.abababababababab");
        assert_eq!(names(b"x.blake3", &hash), ["x.blake3.abababababababab"]);
        assert_eq!(names(b"\xff\n%#1", &hash)[0], "%FF%0A%25%231");
        let long = |last: u8| names(&["ä".repeat(127).as_bytes(), &[last]].concat(), &hash);
        assert_ne!(long(b'1'), long(b'2'));
        assert!(
            long(b'1')
                .iter()
                .all(|name| name.len() < 240 && Path::parse(name).is_ok())
        );
    }

    /// Serves as both the metadata service and an S3 server that refuses the key. It reports each request's head.
    fn mock_server() -> (String, Receiver<String>) {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let (seen, requests) = channel();
        std::thread::spawn(move || {
            for mut connection in listener.incoming().flatten() {
                let lines = BufReader::new(&connection).lines().map(Result::unwrap);
                let head = Vec::from_iter(lines.take_while(|line| !line.is_empty())).join("\n");
                let (status, body) = match head.split(' ').nth(1).unwrap() {
                    "/latest/api/token" => (200, "session"),
                    "/latest/meta-data/iam/security-credentials/" => (200, "role"),
                    "/latest/meta-data/iam/security-credentials/role" => (
                        200,
                        r#"{"AccessKeyId":"MOCKID","SecretAccessKey":"MOCKSECRET","Token":"MOCKTOKEN","Expiration":"2200-01-01T00:00:00Z"}"#,
                    ),
                    _ => (
                        403,
                        "<Error><Code>InvalidAccessKeyId</Code><AWSAccessKeyId>MOCKID</AWSAccessKeyId></Error>",
                    ),
                };
                let _ = seen.send(head);
                let len = body.len();
                write!(
                    connection,
                    "HTTP/1.1 {status} X\r\nconnection: close\r\ncontent-length: {len}\r\n\r\n{body}"
                )
                .unwrap();
            }
        });
        (url, requests)
    }

    #[tokio::test]
    async fn the_metadata_service_is_asked_only_if_configured_and_no_error_shows_credentials() {
        let (url, requests) = mock_server();
        let mut archive = Archive {
            location: Location::S3 {
                bucket: "calls".into(),
                prefix: String::new(),
            },
            endpoint: Some(url.clone()),
            region: None,
            ca: None,
            credentials_file: None,
            instance_metadata: false,
            metadata_endpoint: Some(url),
            rate: 1,
            delete_after: None,
        };
        // With credentials in the environment this opens the archive, and without them it is an error.
        if let Ok(objects) = Objects::open(&archive).await {
            assert!(objects.key.is_some());
        }
        assert_eq!(requests.try_iter().count(), 0);

        archive.instance_metadata = true;
        let objects = Objects::open(&archive).await.unwrap();
        let error = format!("{:#}", objects.hash("a.wav").await.unwrap_err());
        assert!(
            error.contains("InvalidAccessKeyId") && !error.contains("MOCK"),
            "{error}"
        );
        let last = requests.try_iter().last().unwrap();
        assert!(
            last.starts_with("GET /calls/a.wav") && last.contains("Credential=MOCKID/"),
            "{last}"
        );
    }
}
