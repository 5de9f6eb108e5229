//! Decides who gets a node's certificate. An *invitation* is the server's record of one join token. This does no I/O.
//!
//! 1. Only the invitation's secret is accepted, and only until it expires.
//! 2. One invitation certifies one key. The holder of that key may ask again, because an answer can be lost.
//! 3. A refused request changes nothing.

use std::time::Duration;

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(super) enum Refusal {
    #[error("the token is not from the running `holdfast setup`. Use the line that it printed last")]
    Unknown,
    #[error("the token has expired. Run `holdfast setup` again for a new one")]
    Expired,
    #[error("the token was used already. Run `holdfast setup` again for a new one")]
    Used,
}

pub(super) struct Invitation {
    /// The hash of the secret. It is kept as a `blake3::Hash`, because comparing those takes constant time.
    secret: blake3::Hash,
    lifetime: Duration,
    /// The public key for which the invitation has been redeemed.
    certified: Option<Vec<u8>>,
}

impl Invitation {
    pub(super) fn new(secret: &[u8], lifetime: Duration) -> Self {
        Self {
            secret: blake3::hash(secret),
            lifetime,
            certified: None,
        }
    }

    /// Decides whether `public_key` may be certified. `age` is the time since the server was opened.
    pub(super) fn redeem(&mut self, age: Duration, secret: &[u8], public_key: &[u8]) -> Result<(), Refusal> {
        if blake3::hash(secret) != self.secret {
            Err(Refusal::Unknown)
        } else if age >= self.lifetime {
            Err(Refusal::Expired)
        } else if self.certified.get_or_insert_with(|| public_key.to_vec()) != public_key {
            Err(Refusal::Used)
        } else {
            Ok(())
        }
    }
}

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::{RngExt as _, SeedableRng as _};

    use super::*;

    #[test]
    fn exactly_the_first_key_that_has_the_secret_in_time_is_certified() {
        for seed in 0..1000 {
            let mut random = StdRng::seed_from_u64(seed);
            let lifetime = random.random_range(0..20);
            let requests =
                Vec::from_iter((0..20).map(|age| (age, random.random_range(0..3u8), random.random_range(0..3u8))));
            let first = requests
                .iter()
                .find(|(_, secret, _)| *secret == 0)
                .map(|(.., key)| *key);
            let mut invitation = Invitation::new(&[0], Duration::from_secs(lifetime));
            for (age, secret, key) in requests {
                let answer = invitation.redeem(Duration::from_secs(age), &[secret], &[key]);
                assert_eq!(
                    answer.is_ok(),
                    secret == 0 && age < lifetime && Some(key) == first,
                    "seed {seed}: {answer:?}"
                );
            }
        }
    }
}
