//! Writes the problems that this node reports to the daemon's log when they begin and when they end.

use std::collections::BTreeMap;

use holdfast_health::catalog::Problem;

/// A problem counts as ended once it has been absent for this long.
const ENDED_AFTER_MS: u64 = 15_000;

/// The logged problems by their key, each with the time when it was last present.
#[derive(Default)]
pub struct Logged(BTreeMap<String, (Problem, u64)>);

impl Logged {
    /// Takes all problems that apply at `now_ms`, and logs what has changed.
    pub fn log(&mut self, now_ms: u64, problems: Vec<Problem>) {
        let (begun, ended) = self.update(now_ms, problems);
        for problem in begun {
            match problem.needs_action {
                true => tracing::warn!(id = problem.id(), advice = problem.advice, "{}", problem.summary),
                false => tracing::info!(id = problem.id(), advice = problem.advice, "{}", problem.summary),
            }
        }
        for problem in ended {
            tracing::info!(id = problem.id(), "resolved: {}", problem.summary);
        }
    }

    /// Returns the problems that have begun and those that have ended. A problem whose advice has changed counts as
    /// begun, because the advice may name files that were not known at first.
    fn update(&mut self, now_ms: u64, mut problems: Vec<Problem>) -> (Vec<Problem>, Vec<Problem>) {
        // Of several problems with one key, only the first is logged, as in status.
        let mut keys = std::collections::HashSet::new();
        problems.retain(|problem| keys.insert(problem.key()));
        problems.retain(|problem| {
            let before = self.0.insert(problem.key(), (problem.clone(), now_ms));
            before.is_none_or(|(before, _)| before.advice != problem.advice)
        });
        let (ended, current) = std::mem::take(&mut self.0)
            .into_iter()
            .partition(|(_, (_, last_ms))| now_ms >= last_ms + ENDED_AFTER_MS);
        self.0 = current;
        (problems, ended.into_values().map(|(problem, _)| problem).collect())
    }
}

#[cfg(test)]
mod tests {
    use holdfast_health::catalog::Kind;

    use super::*;

    #[test]
    fn a_problem_is_logged_once_when_it_begins_and_once_when_it_ends() {
        let mut logged = Logged::default();
        let full = Problem::new(Kind::DiskFull, "the disk is full");
        let down = |seconds: u64| Problem::new(Kind::ReplicationLinkDown, format!("n2 is down for {seconds} s"));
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
        let dropped = Problem::new(Kind::UncommittedWritesDropped, "3 changes were dropped");
        let mut begun = |files: &str| logged.update(0, vec![dropped.clone().advise(files)]).0.len();
        assert_eq!([begun("none"), begun("/call.wav"), begun("/call.wav")], [1, 1, 0]);
    }
}
