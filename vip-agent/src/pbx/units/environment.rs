//! The environment in which the commands of a unit run.

use std::io;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use holdfast_config::Config;
use holdfast_system::{Limit, Program, program};
use tokio::process::Command;

use crate::error::{Error, Result};

#[derive(Debug, Clone, Default)]
pub(crate) struct Environment {
    variables: Vec<(String, String)>,
}

impl Environment {
    /// The variables that every unit of this node gets.
    pub(crate) fn of_node(config: &Config) -> Self {
        let variables = config.unit_variables().into_iter();
        variables.fold(Self::default(), |all, (name, value)| all.with(name, value))
    }

    pub(crate) fn with(mut self, name: &str, value: impl std::fmt::Display) -> Self {
        self.variables.push((name.to_owned(), value.to_string()));
        self
    }

    pub(crate) fn mount(&self) -> Option<&str> {
        self.variables
            .iter()
            .find_map(|(name, path)| (name == "HOLDFAST_MOUNT").then_some(path.as_str()))
    }

    /// Returns true if the mount path is known, and one of these words contains it or the name `HOLDFAST_MOUNT`.
    pub(crate) fn mount_is_named_in(&self, words: &[String]) -> bool {
        self.mount().is_some_and(|path| {
            words
                .iter()
                .any(|word| word.contains(path) || word.contains("HOLDFAST_MOUNT"))
        })
    }

    /// Writes the variables in the syntax of systemd's `EnvironmentFile=`, since a service cannot inherit them.
    #[expect(clippy::disallowed_methods, reason = "it is in root's runtime directory")]
    pub(crate) fn write_file(&self, file: &Path) -> io::Result<()> {
        let line = |(name, value): &(String, String)| {
            format!("{name}=\"{}\"\n", value.replace('\\', "\\\\").replace('"', "\\\""))
        };
        if let Some(directory) = file.parent() {
            std::fs::create_dir_all(directory)?;
        }
        std::fs::write(file, self.variables.iter().map(line).collect::<String>())
    }

    /// Prepares a command that is no part of the unit itself, such as a probe. It runs in `/`, so that it holds nothing
    /// open on the mount.
    pub(crate) fn program(&self, words: &[String], within: Duration) -> Result<Program> {
        let (name, arguments) = words.split_first().ok_or(Error::EmptyCommand)?;
        let mut program = Program::new(name, Limit::Total(within));
        program.args(arguments).current_dir("/");
        program.envs(self.variables.iter().cloned());
        Ok(program)
    }

    /// Prepares a unit's own command, whose timeout is the caller's concern. It runs in `/`, with nothing to read and
    /// in a session of its own. It therefore holds nothing open on the mount, has no terminal, and receives no signal
    /// that is meant for this agent.
    pub(crate) fn command(&self, words: &[String]) -> Result<Command> {
        let (program, arguments) = words.split_first().ok_or(Error::EmptyCommand)?;
        let mut command = Command::from(program::unlimited(program));
        command.args(arguments).current_dir("/").stdin(Stdio::null());
        command.envs(self.variables.iter().cloned());
        // systemd set these for this agent, not for what it starts.
        for name in ["NOTIFY_SOCKET", "WATCHDOG_USEC", "WATCHDOG_PID"] {
            command.env_remove(name);
        }
        // SAFETY: setsid is async-signal-safe and touches no memory; it cannot fail in a child that was just forked.
        unsafe {
            command.pre_exec(|| {
                libc::setsid();
                Ok(())
            });
        }
        Ok(command)
    }
}
