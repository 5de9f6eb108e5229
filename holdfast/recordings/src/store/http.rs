//! The HTTP client for S3. It reduces a server's error document, which may repeat the credentials, to its error code.

use async_trait::async_trait;
use holdfast_config::recordings::Archive as Settings;
use object_store::ClientOptions;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService,
};
use reqwest::{Method, NoProxy, Proxy, Url};

/// An S3 server's refusal of a request.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{} (HTTP {status} {code})", self.explanation())]
pub struct Rejection {
    pub(crate) status: u16,
    /// The error code of the S3 protocol. The answer to a HEAD request has none.
    pub(crate) code: String,
}

impl Rejection {
    /// Names the setting that is wrong, if the answer shows that.
    pub(crate) fn wrong_setting(&self) -> Option<&'static str> {
        Some(match (self.status, self.code.as_str()) {
            (_, "SignatureDoesNotMatch") => "the secret access key is wrong; correct AWS_SECRET_ACCESS_KEY",
            (_, "InvalidAccessKeyId") => "the server does not know the access key; correct AWS_ACCESS_KEY_ID",
            (_, "ExpiredToken" | "InvalidToken") => "the session token is not valid; renew AWS_SESSION_TOKEN",
            (_, "NoSuchBucket" | "InvalidBucketName") => "the bucket does not exist; create it or correct archive.url",
            (301, _) | (_, "AuthorizationHeaderMalformed" | "InvalidRegion" | "IllegalLocationConstraintException") => {
                "the bucket is in another region; correct archive.region"
            }
            _ => return None,
        })
    }

    fn explanation(&self) -> &'static str {
        self.wrong_setting().unwrap_or(match self.status {
            _ if self.is_cold() => "the object is in cold storage, and must be restored there first",
            403 => "access is denied; check the key, its secret and permissions, and Object Lock",
            _ => "the S3 server refused the request",
        })
    }

    /// Returns true if the object is in cold storage, such as Glacier, and cannot be read.
    pub(crate) fn is_cold(&self) -> bool {
        self.code == "InvalidObjectState"
    }
}

#[derive(Clone, Debug)]
pub(super) struct Client(reqwest::Client);

impl Client {
    pub(super) fn new(settings: &Settings) -> Result<Self, Box<dyn std::error::Error>> {
        // reqwest takes the default provider of the process.
        holdfast_config::tls::provider();
        let is_plain = (settings.endpoint.as_ref()).is_some_and(|endpoint| endpoint.starts_with("http://"));
        let mut builder = reqwest::Client::builder().http1_only().user_agent("holdfast");
        builder = builder.https_only(!is_plain && !settings.instance_metadata);
        if let Some(trusted) = settings.authorities()? {
            builder = builder.tls_backend_preconfigured(super::tls::trusting(trusted)?);
        } else if is_plain {
            builder = builder.tls_certs_only([]);
        }
        if let Some(proxy) = &settings.proxy {
            // The instance metadata service is reached directly. Through the proxy, it would return the credentials of
            // the proxy's machine.
            let metadata = settings.metadata_endpoint.as_deref().map(Url::parse).transpose()?;
            let direct = metadata.as_ref().and_then(Url::host_str).unwrap_or("169.254.0.0/16");
            builder = builder.proxy(Proxy::all(proxy)?.no_proxy(NoProxy::from_string(direct)));
        }
        Ok(Self(builder.build()?))
    }
}

impl HttpConnector for Client {
    fn connect(&self, _: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(self.clone()))
    }
}

#[async_trait]
impl HttpService for Client {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let is_delete = request.method() == Method::DELETE;
        let response = self.0.call(request).await?;
        if response.status().is_success() {
            return Ok(response);
        }
        let status = response.status().as_u16();
        let body = response.into_body().bytes().await?;
        let body = String::from_utf8_lossy(&body);
        let rest = body.split_once("<Code>").unwrap_or_default().1;
        let code: String = rest.chars().take_while(char::is_ascii_alphanumeric).take(64).collect();
        // The kind tells the library whether to repeat the request. It repeats an interrupted one only if that is
        // idempotent, and does not count a deletion as such.
        let kind = match (status, code.as_str()) {
            (408 | 429 | 500 | 502..=504, _) | (400, "RequestTimeout") if is_delete => HttpErrorKind::Request,
            (408 | 429 | 500 | 502..=504, _) | (400, "RequestTimeout") => HttpErrorKind::Interrupted,
            _ => HttpErrorKind::Unknown,
        };
        Err(HttpError::new(kind, Rejection { status, code }))
    }
}
