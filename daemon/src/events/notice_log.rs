//! Writes this node's notices to the log when they begin and when they end.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use holdfast_proto::control::Notice;
use holdfast_replicator::clock::boottime_ms;

use crate::report::catalog;
use crate::shared::Shared;
use crate::status;

const EVERY: Duration = Duration::from_secs(1);
/// A notice that returns sooner has not ended.
const ENDED_AFTER_MS: u64 = 15_000;

/// The logged notices by their key, each with the time when it was last present.
#[derive(Default)]
struct Logged(BTreeMap<String, (Notice, u64)>);

/// Identifies a notice by its text without the figures, which change from one status to the next. Digits in a name are
/// kept. For a notice that needs no action, the reason after the colon is ignored too.
fn key(what: &str, serious: bool) -> String {
    let what = what
        .split_once(": ")
        .filter(|_| !serious)
        .map_or(what, |(what, _)| what);
    let mut in_name = false;
    let stays = |letter: &char| {
        in_name = letter.is_alphabetic() || (in_name && (letter.is_ascii_digit() || *letter == '-'));
        in_name || !letter.is_ascii_digit()
    };
    what.chars().filter(stays).collect()
}

impl Logged {
    /// Returns the notices that have begun and those that have ended. New advice is logged too, because it may name files
    /// that were not known at first.
    fn update(&mut self, now_ms: u64, mut notices: Vec<Notice>) -> (Vec<Notice>, Vec<Notice>) {
        notices.retain(|notice| {
            let key = match notice.id.as_str() {
                // The units and the classes in its text change while the condition lasts.
                catalog::SPACE_LOW => format!("{}/{}", notice.id, notice.subject),
                _ => key(&notice.what, notice.serious),
            };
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

pub(crate) async fn follow(shared: Arc<Shared>) {
    let mut logged = Logged::default();
    loop {
        tokio::time::sleep(EVERY).await;
        let asked = shared.clone();
        // Both calls read the disk, which may hang.
        let look = move || {
            let status = status::node(&asked);
            asked.log_files();
            status
        };
        let Ok(status) = tokio::task::spawn_blocking(look).await else {
            return;
        };
        let (begun, ended) = logged.update(boottime_ms(), status.notices);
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
    fn the_key_ignores_figures_and_keeps_names() {
        let same = |one, other| key(one, false) == key(other, false);
        assert!(same("n2 is 7.00 s behind, 30 MiB", "n2 is 12.25 s behind, 5 MiB"));
        assert!(same(
            "no replication to n1: timed out",
            "no replication to n1: no route to host"
        ));
        assert!(!same("no replication to n1", "no replication to n2"));
        assert!(!same("pbx10 is down", "pbx11 is down"));
        assert!(!same("pbx-1 is down", "pbx-2 is down"));
    }

    #[test]
    fn a_notice_is_logged_once_when_it_begins_and_once_when_it_ends() {
        let (mut logged, full) = (Logged::default(), notice("the disk is full", ""));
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
