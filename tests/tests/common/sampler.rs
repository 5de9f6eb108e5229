//! Runs the demo's sampler as a separate process. The sampler probes all nodes every 10 ms, and reports at the end
//! whether two nodes ever held the VIP or accepted writes at the same time.

use std::io::{BufRead, BufReader};
use std::process::{Child, Command, Stdio};

use holdfast_tests::demo::sampler::Verdict;
use holdfast_tests::lab::Lab;
use holdfast_tests::lab::options::find_binaries;

use super::{seconds, start};

pub(crate) struct Sampler(Child);

impl Sampler {
    pub(crate) fn start(lab: &Lab) -> Self {
        let mut command = Command::new(find_binaries(None).unwrap().join("holdfast-demo"));
        command
            .arg("watch")
            .arg(lab.dir())
            .stdin(Stdio::piped())
            .stdout(Stdio::piped());
        Self(command.spawn().unwrap())
    }

    /// Ends the sampling. Panics if the sampler saw a violation, or if one of its three kinds of probe (for the VIP, a
    /// write and a read) never succeeded on any node.
    pub(crate) fn finish(mut self) {
        drop(self.0.stdin.take());
        let output = self.0.stdout.take().expect("a pipe");
        let line = start(move || BufReader::new(output).lines().next());
        let line = line
            .within(seconds(15))
            .flatten()
            .expect("the sampler says something")
            .unwrap();
        let verdict: Verdict = serde_json::from_str(&line).unwrap_or_else(|error| panic!("{error}: {line}"));
        assert_eq!(verdict.violations, Vec::<String>::new());
        let found = verdict.found;
        assert!(
            found.iter().all(|found| *found > 0),
            "{found:?} of {} looks found anything",
            verdict.looks
        );
    }
}

impl Drop for Sampler {
    fn drop(&mut self) {
        // Do not wait for the process, because one of its writes may hang until the mounts are gone.
        drop(self.0.kill());
    }
}
