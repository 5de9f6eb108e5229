//! The short token that `holdfast setup` prints and `holdfast join` takes. It holds no key.
//!
//! Its text is `hf2.` and the URL-safe Base64 of a checksum, the secret, the CA's fingerprint and the two addresses.

use std::net::IpAddr;

use anyhow::Context as _;
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;

const HEAD: &str = "hf2.";
/// The checksum keeps a mistyped token from contacting a wrong address.
const CHECKSUM_BYTES: usize = 5;

#[derive(Clone, PartialEq, Eq)]
pub struct Token {
    pub(super) secret: [u8; 16],
    /// The fingerprint of the CA.
    pub(super) fingerprint: [u8; 16],
    /// The address at which `holdfast setup` runs.
    pub(super) server: IpAddr,
    /// The only address from which the token works.
    pub node: IpAddr,
}

pub(super) fn fingerprint(ca: &str) -> [u8; 16] {
    *blake3::hash(ca.as_bytes())
        .as_bytes()
        .first_chunk()
        .expect("a hash has 32 bytes")
}

impl Token {
    /// Returns true if this is the CA certificate that the token names.
    pub fn pins(&self, ca: &str) -> bool {
        self.fingerprint == fingerprint(ca)
    }

    pub fn encode(&self) -> String {
        let mut body = [self.secret, self.fingerprint].concat();
        for address in [self.server, self.node] {
            match address {
                IpAddr::V4(address) => body.extend(address.octets()),
                IpAddr::V6(address) => body.extend(address.octets()),
            }
        }
        format!(
            "{HEAD}{}",
            URL_SAFE_NO_PAD.encode([&blake3::hash(&body).as_bytes()[..CHECKSUM_BYTES], &body].concat())
        )
    }

    /// Finds and decodes the token in a pasted text. Returns `None` if no word of it begins like a token.
    pub fn find(text: &str) -> Option<anyhow::Result<Self>> {
        let word = text.split_whitespace().find_map(|word| word.strip_prefix(HEAD))?;
        Some(
            Self::decode(word)
                .context("the token is cut short or was changed. Copy the whole line that `holdfast setup` printed"),
        )
    }

    fn decode(word: &str) -> Option<Self> {
        let bytes = URL_SAFE_NO_PAD.decode(word).ok()?;
        let (checksum, body) = bytes.split_at_checked(CHECKSUM_BYTES)?;
        let (&secret, rest) = body.split_first_chunk()?;
        let (&fingerprint, addresses) = rest.split_first_chunk()?;
        let (server, node) = addresses.split_at(addresses.len() / 2);
        let address = |octets: &[u8]| {
            <[u8; 4]>::try_from(octets)
                .map(IpAddr::from)
                .or_else(|_| <[u8; 16]>::try_from(octets).map(IpAddr::from))
                .ok()
        };
        blake3::hash(body).as_bytes().starts_with(checksum).then_some(Self {
            secret,
            fingerprint,
            server: address(server)?,
            node: address(node)?,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_survives_pasting_but_no_change() {
        for addresses in [["10.0.0.131", "10.0.0.132"], ["fd00::1", "fd00::2"]] {
            let [server, node] = addresses.map(|address| address.parse().unwrap());
            let token = Token {
                secret: [7; 16],
                fingerprint: fingerprint("ca"),
                server,
                node,
            };
            let text = token.encode();
            assert!(Token::find(&format!("  holdfast join {text}\r\n")).unwrap().unwrap() == token);
            for at in HEAD.len()..text.len() {
                let mut changed = text.clone();
                changed.replace_range(at..=at, if &text[at..=at] == "A" { "B" } else { "A" });
                assert!(Token::find(&changed).unwrap().is_err() && Token::find(&text[..at]).unwrap().is_err());
            }
        }
    }
}
