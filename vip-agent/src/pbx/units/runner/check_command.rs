//! Runs a unit's `check_command` while the unit is healthy. Whatever it prints raises an alarm, but never causes a
//! restart or a failover.

use std::time::Duration;

use holdfast_health::catalog::{Kind, Problem};
use holdfast_system::escape;

use super::Runner;
use crate::pbx::probes;

const TICK: Duration = Duration::from_secs(1);
/// The pause after a run that has printed nothing.
const TICKS_WHILE_GOOD: u32 = 30;
/// The pause after a run that has printed something or has failed.
const TICKS_WHILE_BAD: u32 = 5;
const TIME_LIMIT: Duration = Duration::from_secs(30);
/// The alarm travels with every status. `holdfast doctor` shows the whole output.
const REPORTED_CHARS: usize = 1000;

impl Runner {
    pub(crate) async fn watch_check_command(&self, report: impl Fn(Vec<Problem>)) {
        let mut ticks_left = 0;
        let mut has_failed = false;
        loop {
            tokio::time::sleep(TICK).await;
            if !self.unit.cluster.role_state().has_role {
                report(Vec::new());
            }
            if !self.is_up() {
                ticks_left = 0;
                has_failed = false;
            } else if ticks_left > 0 {
                ticks_left -= 1;
            } else {
                let output = probes::output_of(
                    &self.unit.settings.get().check_command,
                    &self.unit.environment,
                    TIME_LIMIT,
                )
                .await;
                ticks_left = TICKS_WHILE_BAD;
                let had_failed = std::mem::replace(&mut has_failed, output.is_err());
                match output {
                    Ok(output) if output.trim().is_empty() => {
                        ticks_left = TICKS_WHILE_GOOD;
                        report(Vec::new());
                    }
                    Ok(output) => report(vec![self.check_alarm(&output)]),
                    Err(error) if had_failed => report(vec![
                        self.check_alarm(&format!("its `check_command` fails: {}", error.sentence())),
                    ]),
                    // A first failure is not reported, because the unit may have been stopped meanwhile.
                    Err(_) => {}
                }
            }
        }
    }

    fn check_alarm(&self, output: &str) -> Problem {
        let text: String = output
            .trim()
            .trim_end_matches('.')
            .replace('\n', " ")
            .chars()
            .take(REPORTED_CHARS)
            .collect();
        Problem::new(
            Kind::UnitCheckFailed,
            format!("unit {}: {}", self.unit.name, escape::printable(&text)),
        )
        .about(&self.unit.name)
    }
}
