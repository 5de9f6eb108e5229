//! The HTTP probe. It passes if a GET request is answered with a status of 200 to 299.

use http_body_util::Empty;
use hyper::client::conn::http1;
use hyper::{Request, Uri};
use hyper_util::rt::TokioIo;
use tokio::net::TcpStream;

use crate::error::{Error, Result};

/// Describes the probe for a message. It names only the server, because any other part of the URL may hold a password
/// or a token.
pub(super) fn describe(url: &str) -> String {
    let uri = url.parse::<Uri>().unwrap_or_default();
    format!(
        "GET from {}:{}",
        uri.host().unwrap_or("?"),
        uri.port_u16().unwrap_or(80)
    )
}

pub(super) async fn get(url: &str) -> Result<()> {
    let shown = describe(url);
    let unhealthy = |what: String| Error::unhealthy(format!("{shown}: {what}"));
    let uri: Uri = url.parse().map_err(|error| unhealthy(format!("{error}")))?;
    let host = uri.host().ok_or_else(|| unhealthy("the URL has no host".to_owned()))?;
    let port = uri.port_u16().unwrap_or(80);
    let stream = TcpStream::connect((host.trim_matches(['[', ']']), port)).await;
    let stream = stream.map_err(Error::io(format!("{shown}: connecting")))?;
    let (mut sender, connection) = http1::handshake(TokioIo::new(stream))
        .await
        .map_err(|error| unhealthy(error.to_string()))?;
    let request = Request::get(uri.path_and_query().map_or("/", |path| path.as_str()))
        .header("host", uri.authority().map_or(host, |authority| authority.as_str()))
        .header("connection", "close")
        .body(Empty::<&[u8]>::new())
        .map_err(|error| unhealthy(error.to_string()))?;
    // The connection is driven only until the response's headers arrive, because the body is not needed.
    let mut asked = std::pin::pin!(sender.send_request(request));
    let answer = tokio::select! {
        biased;
        answer = &mut asked => answer,
        // The connection may have ended right after it had delivered the response.
        _ = connection => asked.await,
    };
    let status = answer.map_err(|error| unhealthy(error.to_string()))?.status();
    if status.is_success() {
        Ok(())
    } else {
        Err(unhealthy(format!("answered {status}")))
    }
}
