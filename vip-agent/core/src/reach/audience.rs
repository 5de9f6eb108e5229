//! The evidence that a port of the VIP still serves other hosts, while the standbys' probes of it fail. It prevents a
//! failover when a firewall blocks only the standbys.
//!
//! One answer to any host is evidence, however quiet the phones are afterwards. The evidence ends when nobody has been
//! answered for a minute, and a host that used to be answered has sent a request without getting an answer. The
//! requests of other hosts do not count for that, because the firewall may block them on purpose.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Duration;

use crate::clock::BootMs;

/// The traffic is watched in overlapping periods of this length.
pub(super) const PERIOD: Duration = Duration::from_secs(10);
const OVERLAP: Duration = Duration::from_secs(2);
/// A request counts as unanswered after this time.
const ANSWER_WITHIN: Duration = Duration::from_secs(2);
const SILENCE_MAX: Duration = Duration::from_secs(60);
const HOSTS_MAX: usize = 1024;

#[derive(Default)]
pub(super) struct Audience {
    /// When the latest period began.
    watched_from: Option<BootMs>,
    /// The hosts that have been answered.
    served: BTreeSet<IpAddr>,
    /// When any host was last answered.
    answered_at: Option<BootMs>,
    /// When a served host first sent a request after the last answer.
    unanswered_since: Option<BootMs>,
    /// The times of the first and the last request of any host, since a whole period passed without one.
    requests: Option<(BootMs, BootMs)>,
}

impl Audience {
    /// Continues with the evidence of this node's previous agent. Until the next answer, the request of any host
    /// counts.
    pub(super) fn inherited(now: BootMs) -> Self {
        Self {
            answered_at: Some(now),
            ..Self::default()
        }
    }

    /// Returns true if the next period is to begin now.
    pub(super) fn take_period(&mut self, now: BootMs) -> bool {
        let is_due = self.watched_from.is_none_or(|from| now.since(from) + OVERLAP >= PERIOD);
        if is_due {
            self.watched_from = Some(now);
        }
        is_due
    }

    pub(super) fn hear(&mut self, now: BootMs, host: IpAddr, is_answer: bool) {
        if !is_answer {
            self.requests = Some((self.requests_began(now).unwrap_or(now), now));
        }
        if is_answer {
            if self.served.len() < HOSTS_MAX {
                self.served.insert(host);
            }
            self.answered_at = Some(now);
            self.unanswered_since = None;
        } else if (self.served.is_empty() || self.served.contains(&host))
            && self.answered_at.is_some_and(|at| now.since(at) >= ANSWER_WITHIN)
        {
            self.unanswered_since.get_or_insert(now);
        }
    }

    /// Returns when the present series of requests began.
    fn requests_began(&self, now: BootMs) -> Option<BootMs> {
        let (first, last) = self.requests?;
        (now.since(last) < PERIOD).then_some(first)
    }

    /// Returns true if a recent request has had its time to be answered.
    pub(super) fn was_asked(&self, now: BootMs) -> bool {
        self.requests_began(now)
            .is_some_and(|at| now.since(at) >= ANSWER_WITHIN)
    }

    /// Returns true while the evidence lasts.
    pub(super) fn is_served(&self, now: BootMs) -> bool {
        let is_refused = self.unanswered_since.is_some_and(|at| now.since(at) >= ANSWER_WITHIN);
        self.answered_at
            .is_some_and(|at| !is_refused || now.since(at) < SILENCE_MAX)
    }
}
