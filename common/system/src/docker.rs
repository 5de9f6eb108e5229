//! Finds the Compose command, and decides whether two container images are equal.

use std::collections::BTreeMap;
use std::time::Duration;

use serde_json::{Value, json};

use crate::{Limit, Program};

/// An image that Holdfast has copied from another node has a further name in this repository. Only those are removed.
pub const COPY_REPOSITORY: &str = "holdfast-copy";
/// The plugin goes before the separate program.
const COMMANDS: [&[&str]; 2] = [&["docker", "compose"], &["docker-compose"]];
const VERSION_WITHIN: Duration = Duration::from_secs(30);

#[derive(Debug, thiserror::Error)]
#[error("Docker Compose is not installed ({})", .0.join("; "))]
pub struct NoCompose(Vec<String>);

pub struct Compose {
    /// The words with which each of its command lines begins.
    pub words: &'static [&'static str],
    pub version: String,
}

impl Compose {
    /// Returns the first command that works. This does not contact a Docker engine.
    pub fn find() -> Result<Self, NoCompose> {
        let mut failures = Vec::new();
        for words in COMMANDS {
            let mut program = Program::from_words(words, Limit::Total(VERSION_WITHIN));
            match program.arg("version").current_dir("/").output() {
                Ok(shown) => {
                    let version = shown.lines().next().unwrap_or(words[0]).to_owned();
                    return Ok(Self { words, version });
                }
                Err(error) => failures.push(error.to_string()),
            }
        }
        Err(NoCompose(failures))
    }
}

/// What an image's containers run. The image's id cannot stand for this, because it differs between image stores.
#[derive(Default)]
pub struct ImageContent {
    pub layers: Vec<String>,
    pub environment: Vec<String>,
    pub entrypoint: Vec<String>,
    pub command: Vec<String>,
    pub user: String,
    pub directory: String,
    pub labels: BTreeMap<String, String>,
}

impl ImageContent {
    /// Reads one object of `docker image inspect`.
    pub fn parse(shown: &str) -> serde_json::Result<Self> {
        let image: Value = serde_json::from_str(shown)?;
        let list = |value: &Value| serde_json::from_value(value.clone()).unwrap_or_default();
        let (config, text) = (&image["Config"], |it: &Value| {
            it.as_str().unwrap_or_default().to_owned()
        });
        Ok(Self {
            layers: list(&image["RootFS"]["Layers"]),
            environment: list(&config["Env"]),
            entrypoint: list(&config["Entrypoint"]),
            command: list(&config["Cmd"]),
            user: text(&config["User"]),
            directory: text(&config["WorkingDir"]),
            labels: serde_json::from_value(config["Labels"].clone()).unwrap_or_default(),
        })
    }

    /// Two images are equal if their digests are. The register stores this value, so its calculation must not change.
    pub fn digest(&self) -> String {
        let lists = [&self.layers, &self.environment, &self.entrypoint, &self.command];
        let all = json!([lists, [&self.user, &self.directory], self.labels]);
        blake3::hash(all.to_string().as_bytes()).to_hex()[..32].to_owned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn images_with_equal_layers_differ_by_their_settings_but_not_by_their_id() {
        let digest = |id: &str, config: Value| {
            let shown = json!({"Id": id, "RootFS": {"Layers": ["sha256:1"]}, "Config": config});
            ImageContent::parse(&shown.to_string()).unwrap().digest()
        };
        let plain = digest("a", json!({"Cmd": ["pbx"], "Labels": null, "User": ""}));
        assert_eq!(plain, digest("b", json!({"Cmd": ["pbx"]})));
        assert_ne!(plain, digest("a", json!({"Cmd": ["pbx"], "Env": ["MODE=2"]})));
        let stored = blake3::hash(br#"[[["sha256:1"],[],[],["pbx"]],["",""],{}]"#);
        assert_eq!(plain, stored.to_hex()[..32]);
    }
}
