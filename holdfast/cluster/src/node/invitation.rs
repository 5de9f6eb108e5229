//! The key and certificate that wait for the machine that replaces a node, in a file next to the configuration.
//!
//! The join token has a key of its own, which only fetches them. The rules:
//!
//! 1. Only the token's key is accepted, and only until the invitation expires or the node is replaced again.
//! 2. The first machine that asks gets them. It may ask again, because an answer can be lost.
//! 3. A refused request changes nothing.

use std::io;
use std::path::{Path, PathBuf};

use holdfast_config::atomic_file;
use serde::{Deserialize, Serialize};

/// The only request that a token's certificate may make.
pub(crate) const REDEEM: &str = "/holdfast.joining.Joining/Redeem";
/// No node's name ends like this, because a node's name has no dot.
const NAME_END: &str = ".invitation.invalid";
const VERSION: u32 = 1;

/// Returns the name in the certificate of a token for this node.
pub fn token_name(node: &str) -> String {
    format!("{node}{NAME_END}")
}

/// Returns the node for which a certificate with this name is a token.
pub fn invited_node(name: &str) -> Option<&str> {
    name.strip_suffix(NAME_END)
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    #[error("the token has expired, its machine has joined already, or the node was replaced again")]
    Gone,
    #[error("the token has expired")]
    Expired,
    #[error("the node was replaced again after this token was created")]
    Superseded,
    #[error("another machine has used this token")]
    Used,
}

/// The credentials for one new machine. The type has no `Debug`, because it holds a private key.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Invitation {
    /// The fingerprint of the token's key.
    pub token: String,
    pub expires_unix_ms: u64,
    /// The revision of the membership that the replacement has made.
    pub revision: u64,
    /// The node's certificate and key, as PEM.
    pub certificate: String,
    pub key: String,
    /// The fingerprint of that key.
    pub fingerprint: String,
    /// The hash of the secret of the machine that has redeemed it.
    pub machine: Option<String>,
}

#[derive(Serialize, Deserialize)]
struct Stored {
    version: u32,
    #[serde(flatten)]
    invitation: Invitation,
}

/// One request for the key.
pub struct Claim<'a> {
    pub token: &'a str,
    pub machine: &'a [u8],
    pub unix_ms: u64,
    /// The revision of the membership with which the node was replaced last.
    pub last_replacement: u64,
}

fn path(directory: &Path, node: &str) -> PathBuf {
    directory.join(format!("invitation-{node}"))
}

impl Invitation {
    pub fn redeem(&mut self, claim: &Claim<'_>) -> Result<(), Refusal> {
        let machine = blake3::hash(claim.machine).to_string();
        if claim.token != self.token || claim.last_replacement > self.revision {
            Err(Refusal::Superseded)
        } else if claim.unix_ms >= self.expires_unix_ms {
            Err(Refusal::Expired)
        } else if *self.machine.get_or_insert_with(|| machine.clone()) != machine {
            Err(Refusal::Used)
        } else {
            Ok(())
        }
    }

    /// Writes the file durably into the configuration's directory. Only root may read it.
    pub fn write(&self, directory: &Path, node: &str) -> io::Result<()> {
        let stored = Stored {
            version: VERSION,
            invitation: self.clone(),
        };
        atomic_file::write(&path(directory, node), &serde_json::to_vec(&stored)?, 0o600)
    }

    pub fn read(directory: &Path, node: &str) -> io::Result<Option<Self>> {
        let text = match holdfast_config::text::read(&path(directory, node)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            text => text?,
        };
        // The parser's own message may quote the key.
        let stored = serde_json::from_str::<Stored>(&text)
            .ok()
            .filter(|stored| stored.version == VERSION);
        let stored = stored.ok_or_else(|| io::Error::other("it is corrupt or from a later release"))?;
        Ok(Some(stored.invitation))
    }

    #[expect(
        clippy::disallowed_methods,
        reason = "it is in the configuration or the installation"
    )]
    pub fn remove(directory: &Path, node: &str) -> io::Result<()> {
        std::fs::remove_file(path(directory, node))
    }
}

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::{RngExt as _, SeedableRng as _};

    use super::*;

    #[test]
    fn only_the_first_machine_that_has_the_latest_token_in_time_gets_the_key() {
        for seed in 0..1000 {
            let mut random = StdRng::seed_from_u64(seed);
            let (expires_unix_ms, replaced_at) = (random.random_range(0..20), random.random_range(0..30));
            let mut invitation = Invitation {
                token: "0".into(),
                expires_unix_ms,
                revision: 4,
                ..Invitation::default()
            };
            let mut first = None;
            for unix_ms in 0..20 {
                let (token, machine) = (random.random_range(0..3u8), random.random_range(0..3u8));
                let answer = invitation.redeem(&Claim {
                    token: &token.to_string(),
                    machine: &[machine],
                    unix_ms,
                    last_replacement: if unix_ms < replaced_at { 4 } else { 5 },
                });
                let is_valid = token == 0 && unix_ms < expires_unix_ms.min(replaced_at);
                let is_first = is_valid && *first.get_or_insert(machine) == machine;
                assert_eq!(answer.is_ok(), is_first, "seed {seed}: {answer:?}");
            }
        }
    }

    #[test]
    fn the_file_of_version_1_is_read() {
        let directory = tempfile::tempdir().unwrap();
        let text = r#"{"version":1,"token":"a","expires_unix_ms":5,"revision":2,"certificate":"c","key":"k","fingerprint":"f","machine":"m"}"#;
        std::fs::write(directory.path().join("invitation-n2"), text).unwrap();
        let invitation = Invitation::read(directory.path(), "n2").unwrap().unwrap();
        invitation.write(directory.path(), "n3").unwrap();
        assert_eq!(
            std::fs::read_to_string(directory.path().join("invitation-n3")).unwrap(),
            text
        );
    }
}
