//! Tells a program that stands still from one that is only busy, while its probes wait for an answer.
//!
//! A PBX whose workers all wait for its database answers no probe either, and a restart would lose its ringing calls.
//! But its timers go on, so it uses processor time.

use std::path::PathBuf;
use std::time::Duration;

use crate::error::Error;

/// A healthy unit has answered by then, so its usage is never read.
const MEASURED_FROM: Duration = Duration::from_millis(100);
const MEASURED_FOR: Duration = Duration::from_millis(800);

/// Returns the processor time of these cgroups in microseconds, or `None` if that is unknown.
fn usage(cgroups: &[PathBuf]) -> Option<u64> {
    let of_one = |cgroup: &PathBuf| -> Option<u64> {
        let text = String::from_utf8(std::fs::read(cgroup.join("cpu.stat")).ok()?).ok()?;
        text.lines()
            .find_map(|line| line.strip_prefix("usage_usec "))?
            .parse()
            .ok()
    };
    cgroups
        .iter()
        .map(of_one)
        .sum::<Option<u64>>()
        .filter(|usage| *usage > 0)
}

/// Returns once the unit's processes have used no processor time for `MEASURED_FOR`.
pub(super) async fn wait(cgroups: impl Fn() -> Vec<PathBuf>) {
    tokio::time::sleep(MEASURED_FROM).await;
    loop {
        let before = usage(&cgroups());
        tokio::time::sleep(MEASURED_FOR).await;
        if before.is_some() && usage(&cgroups()) == before {
            return;
        }
    }
}

pub(super) fn error() -> Error {
    Error::NoAnswer {
        doing: "probing processes that use no processor time".to_owned(),
        after: MEASURED_FROM + MEASURED_FOR,
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    #[tokio::test]
    #[expect(clippy::disallowed_methods, reason = "it stands in for the cgroup file system")]
    async fn only_a_unit_that_is_known_to_use_no_processor_time_stands_still() {
        let cgroup = tempfile::tempdir().unwrap();
        let used = Cell::new(1000);
        let using = |step: u64| {
            used.set(used.get() + step);
            std::fs::write(cgroup.path().join("cpu.stat"), format!("usage_usec {}\n", used.get())).unwrap();
            vec![cgroup.path().to_owned()]
        };
        let goes_on = async |cgroups: &dyn Fn() -> Vec<PathBuf>| {
            tokio::time::timeout(2 * MEASURED_FOR, wait(cgroups)).await.is_err()
        };
        assert!(goes_on(&|| using(1)).await);
        assert!(goes_on(&Vec::new).await);
        assert!(goes_on(&|| vec![cgroup.path().join("gone")]).await);
        let ended = tokio::time::timeout(Duration::from_secs(60), wait(|| using(0))).await;
        assert!(ended.is_ok());
    }
}
