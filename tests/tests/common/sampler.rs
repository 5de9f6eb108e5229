//! Runs the workload's sampler, which probes all nodes every 10 ms from a separate process.

use holdfast_tests::lab::Lab;
use holdfast_tests::lab::options::find_binaries;
use holdfast_tests::workload::{sampler::Watcher, verify};

pub(crate) struct Sampler(Watcher);

impl Sampler {
    pub(crate) fn start(lab: &Lab) -> Self {
        let program = find_binaries(None).unwrap().join("holdfast-demo");
        Self(Watcher::start(&program, lab.dir()).unwrap())
    }

    /// Ends the sampling. Panics if the sampler saw a violation, or if one of its three kinds of probe (for the VIP, a
    /// write and a read) never succeeded on any node.
    pub(crate) fn finish(self) {
        let verdict = self.0.finish().unwrap();
        let findings = verify::one_writer(&verdict);
        assert!(findings.iter().all(|finding| finding.holds), "{verdict:#?}");
    }
}
