//! The join token that `holdfast node replace` prints: one line with a new machine's credentials and the addresses of
//! the other nodes. It is `HEAD`, followed by a checksum and a protobuf message in base64.

use anyhow::{Context as _, bail};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use holdfast_proto::control::JoinToken;
use prost::Message as _;

pub(super) const HEAD: &str = "holdfast-join-1.";
/// A token has about 1,500 characters, so it is never broken into more lines than this.
pub(super) const LINES_MAX: usize = 200;
/// The length of the checksum in bytes. A token needs one because it is pasted by hand.
const CHECKSUM_BYTES: usize = 8;
const AGAIN: &str = "Copy the whole token, or create a new one with `holdfast node replace`";

pub fn encode(token: &JoinToken) -> String {
    let bytes = token.encode_to_vec();
    let mut all = blake3::hash(&bytes).as_bytes()[..CHECKSUM_BYTES].to_vec();
    all.extend(bytes);
    format!("{HEAD}{}", URL_SAFE_NO_PAD.encode(all))
}

/// Finds the last token in a text, such as the saved output of `holdfast node replace`. A terminal or a mail program
/// may have broken it into lines.
pub fn decode(text: &str) -> anyhow::Result<JoinToken> {
    let Some((_, rest)) = text.rsplit_once(HEAD) else {
        bail!("expected a join token, which begins with {HEAD}; got text without one. {AGAIN}");
    };
    let is_base64 = |c: char| c.is_ascii_alphanumeric() || "-_".contains(c);
    let mut body = String::new();
    // Only the checksum shows where the token ends and the text after it begins.
    for part in rest
        .split(|c| !is_base64(c))
        .filter(|part| !part.is_empty())
        .take(LINES_MAX)
    {
        body += part;
        let bytes = URL_SAFE_NO_PAD.decode(&body).unwrap_or_default();
        if let Some((sum, bytes)) = bytes.split_at_checked(CHECKSUM_BYTES)
            && blake3::hash(bytes).as_bytes()[..CHECKSUM_BYTES] == *sum
        {
            return JoinToken::decode(bytes)
                .with_context(|| format!("the join token is from another release. {AGAIN}"));
        }
    }
    bail!("expected a complete join token; got one that is cut short or was changed. {AGAIN}")
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn a_complete_token_is_decoded_despite_line_breaks_and_surrounding_text(node in "[a-z0-9]{1,9}", key in proptest::collection::vec(any::<u8>(), 0..300)) {
            let token = JoinToken { node, key, ..JoinToken::default() };
            let text = encode(&token);
            prop_assert_eq!(&decode(&text).unwrap(), &token);
            for saved in [format!("\u{feff}{text}"), format!("Paste this:\r\n\r\n\"{text}\"\r\n\r\nKeep it secret.")] {
                prop_assert_eq!(&decode(&saved).unwrap(), &token);
            }
            let broken: Vec<&str> = text.as_bytes().chunks(70).map(|line| std::str::from_utf8(line).unwrap()).collect();
            prop_assert_eq!(&decode(&format!(" {}\n", broken.join("\n"))).unwrap(), &token);
        }

        #[test]
        fn a_truncated_or_changed_token_is_refused(key in proptest::collection::vec(any::<u8>(), 1..300), at: prop::sample::Index) {
            let text = encode(&JoinToken { key, ..JoinToken::default() });
            let at = at.index(text.len());
            prop_assert!(decode(&text[..at]).is_err());
            let mut changed = text.into_bytes();
            changed[at] = if changed[at] == b'A' { b'B' } else { b'A' };
            prop_assert!(decode(std::str::from_utf8(&changed).unwrap()).is_err());
        }
    }
}
