//! Warnings about values that are valid but are almost certainly mistakes. They depend on the file alone.

use std::path::Path;
use std::time::Duration;

use crate::document::shorten;
use crate::quantity::to_ms;
use crate::{Config, Unit, UnitControl, key};

/// Words that mean something only to a shell.
const SHELL_OPERATORS: [&str; 7] = ["&&", "||", "|", "&", ">>", "2>&1", ">/dev/null"];

/// Returns the key and the message of each warning.
pub(crate) fn warnings(config: &Config) -> Vec<(String, String)> {
    let mut lint = Lint(Vec::new());
    lint.path("socket", &config.socket);
    lint.path("store.path", &config.store.path);
    lint.path("mount.path", &config.mount.path);
    if let Some(watchdog) = &config.watchdog {
        lint.path("watchdog.device", &watchdog.device);
    }
    for rule in &config.classes {
        lint.path(&key::join("classes", &rule.path.to_string_lossy()), &rule.path);
    }
    lint.seconds("timers.grace_ms", config.timers.grace, 200);
    lint.seconds("timers.hold_ms", config.timers.hold, 1000);
    for (index, unit) in config.units.iter().enumerate() {
        lint.unit(&format!("unit[{index}]"), unit);
    }
    let counts_no_calls = !config.units.is_empty() && config.units.iter().all(|unit| unit.calls_command.is_empty());
    if config.priorities.failback_after.is_some() && counts_no_calls {
        let message = "failback waits for an idle PBX, so it never happens unless a unit has a `calls_command`";
        lint.0.push(("cluster.failback".to_owned(), message.to_owned()));
    }
    if config.priorities.remote_mbit_s.is_some() && !config.priorities.of_nodes.contains(&0) {
        lint.0.push((
            "cluster.remote_mbit_s".to_owned(),
            "this has no effect, because no node has priority 0".to_owned(),
        ));
    }
    lint.0
}

struct Lint(Vec<(String, String)>);

impl Lint {
    fn unit(&mut self, table: &str, unit: &Unit) {
        let key = |name: &str| key::join(table, name);
        self.seconds(&key("health_grace_ms"), unit.health_grace, 100);
        self.seconds(&key("start_timeout_ms"), unit.start_timeout, 1000);
        self.seconds(&key("stop_timeout_ms"), unit.stop_timeout, 500);
        for path in &unit.compare {
            self.path(&key("compare"), path);
        }
        if let UnitControl::Compose(compose) = &unit.control {
            self.path(&key("compose"), &compose.file);
            if let Some(socket) = &compose.docker_socket {
                self.path(&key("docker_socket"), socket);
            }
        }
        for (name, command) in unit.commands() {
            self.path(&key(name), Path::new(&command[0]));
            if let Some(operator) = command.iter().find(|word| SHELL_OPERATORS.contains(&word.as_str())) {
                let message = format!(
                    "commands run without a shell, so {operator:?} is passed to the program as an argument; \
                     write [\"/bin/sh\", \"-c\", \"…\"] to use a shell"
                );
                self.0.push((key(name), message));
            }
        }
    }

    /// Warns about a duration below `plausible_ms`, which was probably meant as seconds. Zero is always deliberate.
    fn seconds(&mut self, key: &str, value: Duration, plausible_ms: u64) {
        let ms = to_ms(value);
        if (1..plausible_ms).contains(&ms) {
            let message = format!(
                "expected at least {plausible_ms} milliseconds; got {ms}, which is too short to work. \
                 For {ms} seconds, write \"{ms}s\" or {ms}000"
            );
            self.0.push((key.to_owned(), message));
        }
    }

    fn path(&mut self, key: &str, path: &Path) {
        let text = path.to_string_lossy();
        let fault = if text.contains(char::is_control) {
            "control characters"
        } else if text.split('/').any(|name| name != name.trim()) {
            "a leading or trailing space in a name"
        } else {
            return;
        };
        let message = format!("expected a path without {fault}; got {:?}", shorten(&text));
        self.0.push((key.to_owned(), message));
    }
}
