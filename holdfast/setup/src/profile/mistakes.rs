//! Validates the `units.toml` of a profile that the operator has written, and reports a mistake with its file and line.
//!
//! The configuration's parser needs a whole configuration, so the units are appended to an example.

use std::path::Path;

use anyhow::{Result, anyhow, bail};
use holdfast_config::{ConfigError, defaults};
use holdfast_system::escape;

use super::{Profile, units};

/// A valid configuration without units. Its addresses are from the range that is reserved for documentation.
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
    /// Fails if the profile's units are invalid in any configuration. A built-in profile always passes, because tests
    /// check those.
    pub(crate) fn check_units(&self) -> Result<()> {
        let Some(directory) = &self.own_layer().directory else {
            return Ok(());
        };
        let template = EXAMPLE.to_owned() + &self.units_with(&units::assume_installed)?;
        let text = template
            .replace("{vip}", "192.0.2.4")
            .replace("{public_address}", "")
            .replace("{mnt}", &self.mount().to_string_lossy());
        let (line, what) = match holdfast_config::parse_without_keys(Path::new(defaults::CONFIG_FILE), &text) {
            Ok(_) => return Ok(()),
            Err(ConfigError::Syntax { line, key, message, .. }) => {
                (line, format!("{}: {message}", without_unit_index(&key)))
            }
            Err(ConfigError::Value {
                line,
                key,
                problem,
                right,
                ..
            }) => (line, format!("{}: {problem}; {right}", without_unit_index(&key))),
            Err(error) => return Err(anyhow!(error)),
        };
        // The parser's line number counts the merged text, so the line in the profile's own file is found by its
        // contents.
        let wrong = template.lines().nth(line.saturating_sub(1)).unwrap_or_default().trim();
        let position = self.own_layer().units.lines().position(|line| line.trim() == wrong);
        let file = escape::path(directory.join("units.toml"));
        match position {
            Some(index) if wrong != "[[unit]]" => bail!("{file}:{}: {what}", index + 1),
            _ => bail!("{file}: {what}"),
        }
    }
}

/// Removes the unit's number from a key such as `unit[1].start`, because it counts the units of both profiles.
fn without_unit_index(key: &str) -> &str {
    key.split_once("].").map_or(key, |(_, name)| name)
}
