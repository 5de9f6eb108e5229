//! Runs `systemctl`.

use std::time::Duration;

use crate::program::{Limit, Program, Result};

/// The limit for a command that waits for no unit. A reload of systemd, which `enable` includes, may take 90 s.
const ANSWER_WITHIN: Duration = Duration::from_secs(120);
/// What counts in place of a unit's timeout if that is infinite.
const TIMEOUT_MAX: Duration = Duration::from_secs(30 * 60);

/// Runs a command that waits for no unit to start or stop.
pub fn run(arguments: &[&str]) -> Result<String> {
    call(arguments, ANSWER_WITHIN)
}

/// Runs a command such as `start`, `stop` or `disable --now` on these units, and allows for their own timeouts.
pub fn control(command: &[&str], units: &[&str]) -> Result<()> {
    let within = ANSWER_WITHIN + timeouts(units)?;
    call(&[command, &["--"], units].concat(), within).map(drop)
}

/// Returns how long systemd lets these units take to stop and to start, one after the other.
pub fn timeouts(units: &[&str]) -> Result<Duration> {
    let shown = run(&[
        &["show", "--property=TimeoutStartUSec,TimeoutStopUSec", "--value", "--"],
        units,
    ]
    .concat())?;
    let lines = shown.lines().filter(|line| !line.is_empty());
    Ok(lines
        .map(|it| humantime::parse_duration(it).unwrap_or(TIMEOUT_MAX))
        .sum())
}

/// Returns the values of these properties of a unit, as words. Commas separate the names.
pub fn properties(unit: &str, names: &str) -> Result<Vec<String>> {
    let shown = run(&["show", &format!("--property={names}"), "--value", "--", unit])?;
    Ok(shown.split_whitespace().map(str::to_owned).collect())
}

fn call(arguments: &[&str], within: Duration) -> Result<String> {
    let verb = arguments.iter().find(|it| !it.starts_with('-')).unwrap_or(&"");
    let mut program = Program::new("systemctl", Limit::Total(within));
    program.named(format!("systemctl {verb}")).args(arguments).output()
}
