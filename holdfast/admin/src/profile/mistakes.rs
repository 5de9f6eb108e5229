//! Checks the units of a profile's directory, and names a mistake by that directory's file and line.

use std::path::Path;

use anyhow::{Result, anyhow, bail};
use holdfast_config::{ConfigError, defaults};

use super::{Profile, units};
use crate::escape;

/// A valid configuration without units, with addresses for documentation.
const EXAMPLE: &str = r#"version = 1
node = "n1"
[cluster]
name = "pbx"
id = "0123"
nodes = [{ name = "n1", address = "192.0.2.1" }, { name = "n2", address = "192.0.2.2" }, { name = "n3", address = "192.0.2.3" }]
[tls]
ca = "ca.pem"
cert = "node.pem"
key = "node.key"
[vip]
address = "{vip}/24"
[mount]
path = "{mnt}"
"#;

impl Profile {
    /// Fails if the units would make any configuration invalid. Tests do that for the built-in profiles.
    pub fn check_units(&self) -> Result<()> {
        let Some(directory) = &self.own().directory else {
            return Ok(());
        };
        let template = EXAMPLE.to_owned() + &self.units_with(&units::assume_installed)?;
        let text = template
            .replace("{vip}", "192.0.2.4")
            .replace("{public_address}", "")
            .replace("{mnt}", &self.mount().to_string_lossy());
        let (line, what) = match holdfast_config::parse_without_keys(Path::new(defaults::CONFIG_FILE), &text) {
            Ok(_) => return Ok(()),
            Err(ConfigError::Syntax { line, key, message, .. }) => (line, format!("{}: {message}", own_key(&key))),
            Err(ConfigError::Value {
                line,
                key,
                problem,
                right,
                ..
            }) => (line, format!("{}: {problem}; {right}", own_key(&key))),
            Err(error) => return Err(anyhow!(error)),
        };
        // The units were merged with those of another profile, so the line is found again by its text.
        let wrong = template.lines().nth(line.saturating_sub(1)).unwrap_or_default().trim();
        let position = self.own().units.lines().position(|line| line.trim() == wrong);
        let file = escape::path(directory.join("units.toml"));
        match position {
            Some(index) if wrong != "[[unit]]" => bail!("{file}:{}: {what}", index + 1),
            _ => bail!("{file}: {what}"),
        }
    }
}

/// Removes the unit's number from a key such as `unit[1].start`, because it counts the units of both profiles.
fn own_key(key: &str) -> &str {
    key.split_once("].").map_or(key, |(_, name)| name)
}
