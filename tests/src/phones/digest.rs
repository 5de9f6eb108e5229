//! Digest authentication with MD5 and `qop=auth` (RFC 2617).

use anyhow::{Context, Result};

use super::Account;

/// The value of the Authorization or Proxy-Authorization header that answers `challenge`.
pub(super) fn credentials(account: &Account, challenge: &str, method: &str, uri: &str, cnonce: &str) -> Result<String> {
    let parameter = |name: &str| {
        let value = challenge
            .split([' ', ','])
            .find_map(|part| part.strip_prefix(&format!("{name}=\"")))
            .and_then(|rest| rest.split('"').next());
        value.with_context(|| format!("the challenge {challenge:?} has no {name}"))
    };
    let hash = |parts: &[&str]| format!("{:x}", md5::compute(parts.join(":")));
    let (realm, nonce, count) = (parameter("realm")?, parameter("nonce")?, "00000001");
    let secret = hash(&[&account.name, realm, &account.password]);
    let response = hash(&[&secret, nonce, count, cnonce, "auth", &hash(&[method, uri])]);
    Ok(format!(
        "Digest username=\"{}\", realm=\"{realm}\", nonce=\"{nonce}\", uri=\"{uri}\", qop=auth, nc={count}, \
         cnonce=\"{cnonce}\", response=\"{response}\"",
        account.name
    ))
}
