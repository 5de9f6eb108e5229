//! Writes this node's notices, its reports of something wrong, to the daemon's log when they begin and when they end.

use std::collections::BTreeMap;

use holdfast_proto::control::Notice;

/// A notice counts as ended once it has been absent for this long.
const ENDED_AFTER_MS: u64 = 15_000;

/// The logged notices by their key, each with the time when it was last present.
#[derive(Default)]
pub struct Logged(BTreeMap<String, (Notice, u64)>);

impl Logged {
    /// Takes all notices that apply at `now_ms`, and logs what has changed.
    pub fn log(&mut self, now_ms: u64, notices: Vec<Notice>) {
        let (begun, ended) = self.update(now_ms, notices);
        for Notice {
            id,
            what,
            advice,
            serious,
            ..
        } in begun
        {
            match serious {
                true => tracing::warn!(id, advice, "{what}"),
                false => tracing::info!(id, advice, "{what}"),
            }
        }
        for Notice { id, what, .. } in ended {
            tracing::info!(id, "resolved: {what}");
        }
    }

    /// Returns the notices that have begun and those that have ended. A notice whose advice has changed counts as
    /// begun, because the advice may name files that were not known at first.
    fn update(&mut self, now_ms: u64, mut notices: Vec<Notice>) -> (Vec<Notice>, Vec<Notice>) {
        // Of several notices with one key, only the first is logged, as in status.
        let mut keys = std::collections::HashSet::new();
        notices.retain(|notice| keys.insert((notice.id.clone(), notice.subject.clone())));
        notices.retain(|notice| {
            let key = format!("{}/{}", notice.id, notice.subject);
            let before = self.0.insert(key, (notice.clone(), now_ms));
            before.is_none_or(|(before, _)| before.advice != notice.advice)
        });
        let (ended, current) = std::mem::take(&mut self.0)
            .into_iter()
            .partition(|(_, (_, last_ms))| now_ms >= last_ms + ENDED_AFTER_MS);
        self.0 = current;
        (notices, ended.into_values().map(|(notice, _)| notice).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn notice(what: &str, advice: &str) -> Notice {
        Notice {
            what: what.into(),
            advice: advice.into(),
            serious: true,
            ..Notice::default()
        }
    }

    #[test]
    fn a_notice_is_logged_once_when_it_begins_and_once_when_it_ends() {
        let (mut logged, full) = (
            Logged::default(),
            holdfast_health::catalog::Kind::DiskFull.notice("the disk is full"),
        );
        let down = |seconds: u64| notice(&format!("n2 is down for {seconds} s"), "");
        let nothing = (Vec::new(), Vec::new());
        assert_eq!(logged.update(0, vec![down(1), full.clone()]).0.len(), 2);
        assert_eq!(logged.update(1000, vec![down(2)]), nothing);
        assert_eq!(logged.update(ENDED_AFTER_MS, vec![down(15)]), (Vec::new(), vec![full]));
        assert_eq!(logged.update(ENDED_AFTER_MS + 1000, Vec::new()), nothing);
        assert_eq!(logged.update(ENDED_AFTER_MS + 2000, vec![down(1)]), nothing);
    }

    #[test]
    fn advice_that_names_further_files_is_logged_again() {
        let mut logged = Logged::default();
        let mut begun = |files| logged.update(0, vec![notice("3 changes were dropped", files)]).0.len();
        assert_eq!([begun("none"), begun("/call.wav"), begun("/call.wav")], [1, 1, 0]);
    }
}
