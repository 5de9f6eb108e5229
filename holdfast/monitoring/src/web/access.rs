//! Admits requests, and sets the security headers of every response.

use std::net::IpAddr;

use axum::extract::{Request, State};
use axum::http::header::{
    AUTHORIZATION, CACHE_CONTROL, CONTENT_SECURITY_POLICY, HOST, REFERRER_POLICY, WWW_AUTHENTICATE,
    X_CONTENT_TYPE_OPTIONS,
};
use axum::http::uri::Authority;
use axum::http::{HeaderMap, HeaderValue, StatusCode};
use axum::middleware::Next;
use axum::response::{IntoResponse as _, Response};
use base64::prelude::{BASE64_STANDARD, Engine as _};
use holdfast_config::monitoring::{Access, Secret};

use super::Site;

/// The content security policy. The page can load only its own files, and no text can become markup or script.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; \
    base-uri 'none'; form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'";

/// The paths whose answers have no file names and no output of programs.
const CHECKS: [&str; 3] = ["/health", "/active", "/metrics"];

pub(super) async fn guard(State(site): State<Site>, request: Request, next: Next) -> Response {
    let credentials = site.credentials.borrow().clone();
    let mut response = match refusal(request.uri().path(), request.headers(), &credentials.access) {
        Some(refusal) => refusal,
        None => next.run(request).await,
    };
    for (name, value) in [
        (CONTENT_SECURITY_POLICY, POLICY),
        (X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (REFERRER_POLICY, "no-referrer"),
        (CACHE_CONTROL, "no-store"),
    ] {
        response.headers_mut().insert(name, HeaderValue::from_static(value));
    }
    response
}

/// Returns the error response if the request must be refused.
fn refusal(path: &str, headers: &HeaderMap, access: &Access) -> Option<Response> {
    let header = |name| headers.get(name).map(HeaderValue::as_bytes);
    let secrets = match access {
        Access::Configured(secrets) => secrets.as_slice(),
        Access::Default(_) if CHECKS.contains(&path) => {
            let text = "This path answers only to an IP address or to localhost.\n";
            let is_foreign = !header(HOST).is_none_or(is_local_name);
            return is_foreign.then(|| (StatusCode::MISDIRECTED_REQUEST, text).into_response());
        }
        Access::Default(Ok(token)) => std::slice::from_ref(token),
        // A browser would hide this text behind a login dialog if the status were 401.
        Access::Default(Err(error)) => {
            let text = format!(
                "This node has no usable token: {error}\nSee \"Open the status page\" in docs/monitoring.md.\n"
            );
            return Some((StatusCode::FORBIDDEN, text).into_response());
        }
    };
    // A browser would open its login dialog for each request of the page's script.
    let challenge = (!headers.contains_key("x-requested-with"))
        .then_some([(WWW_AUTHENTICATE, "Basic realm=\"Holdfast\", charset=\"UTF-8\"")]);
    let is_refused = !header(AUTHORIZATION).is_some_and(|given| is_authorized(given, secrets));
    is_refused.then(|| {
        (
            StatusCode::UNAUTHORIZED,
            challenge,
            "A token or password is required. By default, the token is in /etc/holdfast/web.token.\n",
        )
            .into_response()
    })
}

/// Returns true for an IP address, a name without a dot, and a name below `.localhost`. A foreign web site can point
/// its own domain at 127.0.0.1 (DNS rebinding), but it cannot use these names.
fn is_local_name(host: &[u8]) -> bool {
    let Ok(authority) = Authority::try_from(host) else {
        return host.is_empty();
    };
    let name = authority.host().to_ascii_lowercase();
    name.trim_matches(['[', ']']).parse::<IpAddr>().is_ok() || !name.contains('.') || name.ends_with(".localhost")
}

/// Checks an `Authorization` header. Each secret is accepted both as a bearer token and as the password of any user.
fn is_authorized(header: &[u8], secrets: &[Secret]) -> bool {
    // Hashes are compared instead of the secrets, because `blake3::Hash` compares in constant time.
    let given = presented_secret(header).map(|given| blake3::hash(&given));
    secrets
        .iter()
        .any(|secret| given == Some(blake3::hash(secret.expose().as_bytes())))
}

/// Extracts the bearer token or the password from an `Authorization` header.
fn presented_secret(header: &[u8]) -> Option<Vec<u8>> {
    let (scheme, value) = str::from_utf8(header).ok()?.split_once(' ')?;
    match scheme.to_ascii_lowercase().as_str() {
        "bearer" => Some(value.trim().into()),
        "basic" => {
            let pair = BASE64_STANDARD.decode(value.trim()).ok()?;
            pair.splitn(2, |byte| *byte == b':').nth(1).map(Vec::from)
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_secret_is_taken_from_either_scheme() {
        assert_eq!(presented_secret(b"Bearer a:b").unwrap(), b"a:b");
        assert_eq!(presented_secret(b"basic bWU6YTpi").unwrap(), b"a:b");
        for header in ["", "Bearer", "Basic bWU=", "Basic !", "Digest a"] {
            assert_eq!(presented_secret(header.as_bytes()), None, "{header}");
        }
    }

    #[test]
    fn only_names_that_no_web_site_can_own_are_local() {
        for host in ["127.0.0.1:7402", "[::1]:7402", "LocalHost", "n1:8080", "pbx.localhost"] {
            assert!(is_local_name(host.as_bytes()), "{host}");
        }
        for host in ["example.test", "localhost.example.test:7402", "127.0.0.1.example.test"] {
            assert!(!is_local_name(host.as_bytes()), "{host}");
        }
    }
}
