//! The calls and health verdicts that were observed from outside, and the outages derived from them. Times are seconds
//! since the site was built.

/// The phone calls every second. A longer time than this between two answered calls is an outage.
pub(super) const GAP: f64 = 5.0;
const AGREE_WITHIN: f64 = 15.0;

#[derive(Default)]
pub(super) struct Timeline {
    /// The time and the number of each answered call.
    pub(super) calls: Vec<(f64, u32)>,
    /// The time of each health check, and whether any node reported service. There is no entry while no daemon answers.
    pub(super) verdicts: Vec<(f64, bool)>,
    /// The largest number of answers to one request that was sent to all machines.
    pub(super) most_answers: usize,
}

impl Timeline {
    /// Returns the start and the end of each outage within this period.
    pub(super) fn outages(&self, from: f64, to: f64) -> Vec<(f64, f64)> {
        let calls = self
            .calls
            .iter()
            .map(|it| it.0)
            .filter(|time| (from..to).contains(time));
        let times = Vec::from_iter([from].into_iter().chain(calls).chain([to]));
        times
            .windows(2)
            .map(|it| (it[0], it[1]))
            .filter(|(start, end)| end - start > GAP)
            .collect()
    }

    pub(super) fn downtime(&self, from: f64, to: f64) -> f64 {
        self.outages(from, to)
            .iter()
            .fold(0.0, |sum, (start, end)| sum + end - start)
    }

    /// Returns the first health verdict that contradicted the phone's calls for longer than `AGREE_WITHIN`.
    pub(super) fn disagreement(&self, from: f64, to: f64) -> Option<(f64, bool)> {
        let outages = self.outages(from, to);
        let is_wrong = |(time, serves): &(f64, bool)| {
            (from..to).contains(time) && *serves == outages.iter().any(|(start, end)| (start..end).contains(&time))
        };
        let mut runs = self.verdicts.chunk_by(|a, b| a.1 == b.1 && is_wrong(a) && is_wrong(b));
        runs.find(|run| run[run.len() - 1].0 - run[0].0 > AGREE_WITHIN)
            .map(|run| run[0])
    }
}

#[test]
fn a_verdict_may_lag_the_phone_by_fifteen_seconds() {
    for (critical, wrong) in [
        (20..50, None),
        (30..50, Some((10.0, true))),
        (20..60, Some((40.0, false))),
    ] {
        let timeline = Timeline {
            calls: (0..=10).chain(40..80).map(|it| (it.into(), it)).collect(),
            verdicts: (0..80).map(|it| (it.into(), !critical.contains(&it))).collect(),
            most_answers: 1,
        };
        assert_eq!(timeline.outages(0.0, 80.0), [(10.0, 40.0)]);
        assert_eq!(timeline.disagreement(0.0, 80.0), wrong);
    }
}
