//! An archive in an S3 bucket.

use std::cell::Cell;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use futures::stream::{self, BoxStream, LocalBoxStream, StreamExt as _, TryStreamExt as _};
use holdfast_config::recordings::{AccessKey, Archive as Settings};
use holdfast_system::escape::printable;
use object_store::aws::{AmazonS3, AmazonS3Builder, AwsAuthorizer, Checksum};
use object_store::client::{HttpErrorKind, HttpRequest, HttpRequestBody, HttpService as _};
use object_store::path::Path;
use object_store::signer::Signer as _;
use object_store::{
    Attribute, Attributes, GetOptions, GetResult, ObjectStore as _, ObjectStoreExt as _, PutMode, PutOptions,
    PutPayload, RetryConfig,
};
use reqwest::Method;
use serde::Deserialize;

use super::http::{Client, Rejection};
use super::{Mode, Pieces, Stat, Store, parse_label, tls, with_time_limit};
use crate::{Error, Hash, Result, hex};

/// The smallest part that S3 allows in a multipart upload.
const PART_MIN: u64 = 5 << 20;
/// The most parts that S3 allows in one upload.
const PARTS_MAX: u64 = 10_000;
/// How often a request is repeated after a passing error. The pauses add up to about a second.
const RETRIES: usize = 3;
const RETRY_PAUSE: Duration = Duration::from_millis(300);
/// The metadata key of an object's label, which is the hash of its content.
const LABEL: Attribute = Attribute::Metadata(std::borrow::Cow::Borrowed("blake3"));

pub(super) struct Bucket {
    store: AmazonS3,
    client: Client,
    region: String,
    prefix: String,
    storage_class: Option<String>,
    /// True until the server has refused a conditional put as not implemented.
    supports_conditional_put: Cell<bool>,
}

/// The answer to `ListObjectsV2`.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Page {
    #[serde(default)]
    contents: Vec<Object>,
    next_continuation_token: Option<String>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Object {
    key: String,
}

/// Converts an error by searching its causes for a rejection or a certificate problem. Otherwise it reports the
/// innermost cause.
fn convert_error(error: impl std::error::Error + 'static) -> Error {
    let mut cause: &(dyn std::error::Error + 'static) = &error;
    loop {
        if let Some(rejection) = cause.downcast_ref::<Rejection>() {
            return Error::Rejected(rejection.clone());
        }
        match (tls::explain(cause), cause.source()) {
            (Some(explanation), _) => return Error::Unreachable(explanation),
            (None, Some(source)) => cause = source,
            (None, None) => return Error::Unreachable(printable(&format!("cannot use the S3 server: {cause}"))),
        }
    }
}

/// Awaits a call of the library, with the time limit for writing `bytes`.
async fn call<T>(bytes: u64, call: impl Future<Output = object_store::Result<T>>) -> Result<T> {
    with_time_limit(bytes, call).await?.map_err(convert_error)
}

/// Gives each item of a stream a time limit of its own.
fn timed<T: 'static>(items: BoxStream<'static, object_store::Result<T>>) -> LocalBoxStream<'static, Result<T>> {
    stream::try_unfold(items, |mut items| async {
        Ok(call(0, items.try_next()).await?.map(|item| (item, items)))
    })
    .boxed_local()
}

/// Collects at least `len` bytes from the stream, or all that is left.
async fn take(content: &mut Pieces<'_>, len: u64) -> Result<PutPayload> {
    let mut pieces = Vec::new();
    let mut taken = 0;
    while taken < len
        && let Some(piece) = content.try_next().await?
    {
        taken += piece.len() as u64;
        pieces.push(piece);
    }
    Ok(pieces.into_iter().collect())
}

/// Returns the builder with the configured credentials. It fails if there are none, because the library would then ask
/// the instance metadata service.
fn with_credentials(
    builder: AmazonS3Builder,
    archive: &Settings,
) -> Result<AmazonS3Builder, Box<dyn std::error::Error>> {
    if archive.instance_metadata {
        return Ok(match &archive.metadata_endpoint {
            Some(endpoint) => builder.with_metadata_endpoint(endpoint),
            None => builder,
        });
    }
    let key = (archive.access_key()?).or_else(|| AccessKey::from_variables(|name| std::env::var(name).ok()));
    let key = key.ok_or(
        "there are no credentials; set archive.credentials_file, or AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY in the \
         daemon's environment",
    )?;
    let mut builder = (builder.with_access_key_id(key.id.expose())).with_secret_access_key(key.secret.expose());
    if let Some(token) = &key.token {
        builder = builder.with_token(token.expose());
    }
    Ok(builder)
}

impl Bucket {
    pub(super) fn open(settings: &Settings, bucket: &str, prefix: &str) -> Result<Self> {
        Self::build(settings, bucket, prefix).map_err(|error| Error::Settings(error.to_string()))
    }

    fn build(settings: &Settings, bucket: &str, prefix: &str) -> Result<Self, Box<dyn std::error::Error>> {
        let client = Client::new(settings)?;
        let region = settings.region.as_deref().unwrap_or("us-east-1");
        // The library repeats only the requests that `Client` marks as safe to repeat.
        let retries = RetryConfig {
            max_retries: RETRIES,
            ..RetryConfig::default()
        };
        let mut builder = (AmazonS3Builder::new().with_bucket_name(bucket))
            .with_region(region)
            .with_http_connector(client.clone())
            .with_retry(retries)
            .with_checksum_algorithm(Checksum::SHA256)
            .with_virtual_hosted_style_request(settings.virtual_hosted)
            .with_disable_bulk_delete(true);
        if let Some(endpoint) = &settings.endpoint {
            // The library expects the bucket in the host name of a virtual-hosted endpoint.
            let host = format!("://{bucket}.");
            let lacks_bucket = settings.virtual_hosted && !endpoint.contains(&host);
            builder = builder.with_endpoint(if lacks_bucket {
                endpoint.replacen("://", &host, 1)
            } else {
                endpoint.clone()
            });
        }
        for (key, value) in [
            ("server_side_encryption", &settings.server_side_encryption),
            ("sse_kms_key_id", &settings.kms_key_id),
        ] {
            if let Some(value) = value {
                builder = builder.with_config(key.parse()?, value);
            }
        }
        Ok(Self {
            store: with_credentials(builder, settings)?.build()?,
            client,
            region: region.to_owned(),
            prefix: prefix.to_owned(),
            storage_class: settings.storage_class.clone(),
            supports_conditional_put: Cell::new(true),
        })
    }

    fn path(&self, name: &str) -> Result<Path> {
        Path::parse(format!("{}/{name}", self.prefix)).map_err(convert_error)
    }

    /// Requests an object, or only its metadata if `head` is set. A 404 whose code shows a wrong setting, such as a
    /// missing bucket, is an error and not `None`.
    async fn get(&self, name: &str, head: bool) -> Result<Option<GetResult>> {
        let path = self.path(name)?;
        let options = GetOptions::new().with_head(head);
        match call(0, self.store.get_opts(&path, options)).await {
            Err(Error::Rejected(why)) if why.status == 404 && why.wrong_setting().is_none() => Ok(None),
            found => found.map(Some),
        }
    }

    /// Uploads an object in one request. `Mode::Create` is enforced only if the server supports conditional puts.
    async fn put_whole(&self, path: &Path, attributes: Attributes, content: PutPayload, mode: Mode) -> Result<()> {
        let size = content.content_length() as u64;
        if mode == Mode::Create && self.supports_conditional_put.get() {
            let options = PutOptions {
                mode: PutMode::Create,
                ..attributes.clone().into()
            };
            match call(size, self.store.put_opts(path, content.clone(), options)).await {
                Err(Error::Rejected(why)) if why.status == 501 || why.code == "NotImplemented" => {
                    self.supports_conditional_put.set(false);
                }
                Err(Error::Rejected(why)) if why.status == 412 => return Err(Error::NameTaken),
                outcome => return outcome.map(drop),
            }
        }
        call(size, self.store.put_opts(path, content, attributes.into()))
            .await
            .map(drop)
    }

    /// Signs and sends a request that the library does not offer, and returns the body of the answer.
    async fn request(&self, method: Method, path: &Path, query: &[(&str, &str)]) -> Result<Bytes> {
        let mut url = call(0, self.store.signed_url(method.clone(), path, Duration::from_secs(1))).await?;
        url.query_pairs_mut().clear().extend_pairs(query);
        let mut request = HttpRequest::new(HttpRequestBody::empty());
        *request.method_mut() = method;
        *request.uri_mut() = url.as_str().parse().map_err(convert_error)?;
        let credential = call(0, self.store.credentials().get_credential()).await?;
        AwsAuthorizer::new(&credential, "s3", &self.region)
            .try_authorize(&mut request, None)
            .map_err(convert_error)?;
        // These requests only list or delete, so each may be repeated.
        let mut retries = 0;
        loop {
            let answer = async { self.client.call(request.clone()).await?.into_body().bytes().await };
            match with_time_limit(0, answer).await? {
                Err(error) if retries < RETRIES && error.kind() != HttpErrorKind::Unknown => retries += 1,
                outcome => return outcome.map_err(convert_error),
            }
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }

    /// Deletes an object for which the server names no version. MinIO names none for an object from before versioning
    /// was enabled, and a plain DELETE would only hide that. Other servers refuse or ignore the version "null".
    async fn delete_without_version(&self, name: &str, path: &Path) -> Result<()> {
        let null = [("versionId", "null")];
        let by_version = self.request(Method::DELETE, path, &null).await;
        let left = self.get(name, true).await?;
        if left.is_none_or(|left| left.meta.version.is_some()) {
            return Ok(());
        }
        call(0, self.store.delete(path)).await?;
        match by_version {
            Err(refusal) if self.request(Method::HEAD, path, &null).await.is_ok() => Err(refusal),
            _ => Ok(()),
        }
    }

    /// Returns one page of the names below a directory, and the token for the next page.
    ///
    /// The library's own listing fails at a key that is not a valid path, such as `a//b`. Holdfast writes no such key,
    /// so this skips it.
    async fn page(&self, directory: &Path, token: Option<String>) -> Result<(Vec<String>, Option<String>)> {
        let prefix = format!("{directory}/");
        let mut query = vec![("list-type", "2"), ("prefix", prefix.trim_start_matches('/'))];
        query.extend(token.as_deref().map(|token| ("continuation-token", token)));
        let body = self.request(Method::GET, &Path::default(), &query).await?;
        let page: Page = quick_xml::de::from_reader(&body[..]).map_err(convert_error)?;
        let name = |Object { key }| {
            let name = key.strip_prefix(&self.prefix)?.trim_start_matches('/');
            (self.path(name).ok()?.as_ref() == key).then(|| name.to_owned())
        };
        let next = page.next_continuation_token.filter(|token| !token.is_empty());
        Ok((page.contents.into_iter().filter_map(name).collect(), next))
    }
}

#[async_trait(?Send)]
impl Store for Bucket {
    async fn stat(&self, name: &str) -> Result<Option<Stat>> {
        Ok(self.get(name, true).await?.map(|found| Stat {
            size: found.meta.size,
            modified_unix_s: found.meta.last_modified.timestamp(),
            label: found
                .attributes
                .get(&LABEL)
                .and_then(|text| parse_label(text.as_bytes())),
        }))
    }

    async fn read(&self, name: &str) -> Result<Option<Pieces<'static>>> {
        Ok(self.get(name, false).await?.map(|found| timed(found.into_stream())))
    }

    async fn put(&self, name: &str, label: Option<&Hash>, size: u64, content: Pieces<'_>, mode: Mode) -> Result<()> {
        let path = self.path(name)?;
        let mut content = content.fuse().boxed_local();
        // Only recordings, which have a label, get the configured storage class.
        let class = label
            .and(self.storage_class.clone())
            .map(|class| (Attribute::StorageClass, class));
        let attributes = Attributes::from_iter(label.map(|hash| (LABEL, hex(hash))).into_iter().chain(class));
        let part_len = PART_MIN.max(size.div_ceil(PARTS_MAX));
        if size <= part_len {
            return self
                .put_whole(&path, attributes, take(&mut content, u64::MAX).await?, mode)
                .await;
        }
        let mut upload = call(0, self.store.put_multipart_opts(&path, attributes.into())).await?;
        let send = async {
            while let part = take(&mut content, part_len).await?
                && part.content_length() > 0
            {
                call(part_len, upload.put_part(part)).await?;
            }
            // The library has no conditional multipart upload, so the name is checked just before the upload is
            // completed.
            if mode == Mode::Create && self.stat(name).await?.is_some() {
                return Err(Error::NameTaken);
            }
            call(size / 16, upload.complete()).await.map(drop)
        };
        let outcome = send.await;
        if outcome.is_err() {
            // An error of the cleanup is ignored, because the upload's own error is the one to report.
            let _ = call(0, upload.abort()).await;
        }
        outcome
    }

    /// Deletes the object's versions one by one, newest first. With versioning, a plain DELETE would only hide the
    /// object, and would succeed even under Object Lock.
    async fn delete(&self, name: &str) -> Result<()> {
        let path = self.path(name)?;
        // The label and the version that were deleted last.
        let mut deleted = None;
        while let Some(found) = self.get(name, true).await? {
            let (label, version) = (found.attributes.get(&LABEL).cloned(), found.meta.version);
            match (&deleted, &version) {
                // An older version with another label has another content, and stays.
                (Some((other, _)), _) if *other != label => break,
                (Some((_, last)), _) if *last == version => {
                    return Err(Error::Unreachable(
                        "the S3 server still has the object after deleting it".into(),
                    ));
                }
                (_, Some(version)) => drop(self.request(Method::DELETE, &path, &[("versionId", version)]).await?),
                (_, None) => self.delete_without_version(name, &path).await?,
            }
            deleted = Some((label, version));
        }
        Ok(())
    }

    fn list(&self, directory: &str) -> LocalBoxStream<'_, Result<String>> {
        // `position` is the directory and the token of the next page, or `None` after the last page.
        let next = move |position: Option<(Result<Path>, Option<String>)>| async move {
            let Some((directory, token)) = position else {
                return Ok::<_, Error>(None);
            };
            let directory = directory?;
            let (names, token) = self.page(&directory, token).await?;
            Ok(Some((
                stream::iter(names).map(Ok),
                token.map(|token| (Ok(directory), Some(token))),
            )))
        };
        stream::try_unfold(Some((self.path(directory), None)), next)
            .try_flatten()
            .boxed_local()
    }
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead as _, BufReader, Write as _};
    use std::net::TcpListener;
    use std::sync::mpsc::{Receiver, channel};

    use super::*;

    /// Starts a server that acts as both the metadata service and an S3 server that refuses the key. Returns the
    /// settings for this archive on it, and a channel with the head of each request.
    fn mock_server(archive: &str) -> (Settings, Receiver<String>) {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let (seen, requests) = channel();
        std::thread::spawn(move || {
            let mut asked = std::collections::HashSet::new();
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
                    "/calls/?list-type=2&prefix=site%2F" => (
                        200,
                        "<R><Contents><Key>site/a//b</Key></Contents><Contents><Key>site/a&amp;b</Key></Contents>\
                         <NextContinuationToken>more</NextContinuationToken></R>",
                    ),
                    "/calls/?list-type=2&prefix=site%2F&continuation-token=more" => {
                        (200, "<R><Contents><Key>site/c</Key></Contents></R>")
                    }
                    path if path.contains("busy") && asked.insert(head.lines().next().unwrap().to_owned()) => {
                        (503, "<Error><Code>SlowDown</Code></Error>")
                    }
                    "/calls/?list-type=2&prefix=busy%2F" => (200, "<R><Contents><Key>busy/a</Key></Contents></R>"),
                    "/calls/busy/a" if head.starts_with("PUT") => (200, ""),
                    "/calls/busy/a" => (404, ""),
                    _ if head.contains("if-none-match: *") => (501, ""),
                    _ => (
                        403,
                        "<Error><Code>InvalidAccessKeyId</Code><AWSAccessKeyId>MOCKID</AWSAccessKeyId></Error>",
                    ),
                };
                let _ = seen.send(head);
                let len = body.len();
                write!(
                    connection,
                    "HTTP/1.1 {status} X\r\nconnection: close\r\netag: 1\r\ncontent-length: {len}\r\n\r\n{body}"
                )
                .unwrap();
            }
        });
        let settings = Settings {
            endpoint: Some(url.clone()),
            instance_metadata: true,
            metadata_endpoint: Some(url),
            ..Settings::at(archive).unwrap()
        };
        (settings, requests)
    }

    #[tokio::test]
    async fn a_listing_skips_a_foreign_key_that_is_no_path() {
        let (settings, _) = mock_server("s3://calls/site");
        let store = crate::store::open(&settings).unwrap();
        assert_eq!(store.list("").try_collect::<Vec<_>>().await.unwrap(), ["a&b", "c"]);
    }

    #[tokio::test]
    async fn one_passing_error_fails_no_read_and_no_write_that_can_be_repeated() {
        let (settings, requests) = mock_server("s3://calls/busy");
        let store = crate::store::open(&settings).unwrap();
        assert!(store.stat("a").await.unwrap().is_none());
        assert!(store.hash("a").await.unwrap().is_none());
        assert_eq!(store.list("").try_collect::<Vec<_>>().await.unwrap(), ["a"]);
        store.put_small("a", Bytes::new(), Mode::Replace).await.unwrap();
        assert_eq!(requests.try_iter().filter(|head| head.contains("busy")).count(), 8);
        // The server may have stored the object before it failed, so a creation is not repeated blindly.
        let outcome = store.put_small("b", Bytes::new(), Mode::Create).await;
        assert!(matches!(outcome, Err(Error::Rejected(why)) if why.status == 503));
    }

    #[tokio::test]
    async fn a_put_has_a_checksum_and_the_settings_and_drops_a_condition_that_the_server_lacks() {
        let (mut settings, requests) = mock_server("s3://calls");
        settings.storage_class = Some("STANDARD_IA".into());
        settings.server_side_encryption = Some("AES256".into());
        let store = crate::store::open(&settings).unwrap();
        let outcome = store
            .put("a.wav", Some(&[0; 32]), 0, stream::empty().boxed_local(), Mode::Create)
            .await;
        assert!(matches!(outcome, Err(Error::Rejected(why)) if why.wrong_setting().is_some()));
        let puts = Vec::from_iter(requests.try_iter().filter(|head| head.starts_with("PUT /calls")));
        assert_eq!(puts.len(), 2);
        for header in ["x-amz-checksum-sha256: ", "class: STANDARD_IA", "encryption: AES256"] {
            assert!(puts.iter().all(|head| head.contains(header)), "{header}");
        }
    }

    #[tokio::test]
    async fn the_metadata_service_is_asked_only_if_configured_and_no_error_shows_credentials() {
        let (mut archive, requests) = mock_server("s3://calls");
        archive.instance_metadata = false;
        // With credentials in the environment this opens the archive, and without them it is an error.
        if let Ok(bucket) = Bucket::open(&archive, "calls", "") {
            bucket.store.credentials().get_credential().await.unwrap();
        }
        assert_eq!(requests.try_iter().count(), 0);

        archive.instance_metadata = true;
        let objects = crate::store::open(&archive).unwrap();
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
