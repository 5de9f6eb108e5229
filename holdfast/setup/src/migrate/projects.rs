//! Finds the other Compose projects that use the PBX's data, such as PortSIP's IM server.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use anyhow::Result;
use holdfast_cluster::server::{output, words_of};
use holdfast_config::{Unit, UnitControl};
use toml::Value;

use super::old_pbx::{command, compose_words};
use super::users;
use crate::server::comparison::with_engine;

/// Returns the compose file of each other project that uses the directories, with a `[[unit]]` table for that project.
/// The migration's guards report any other process that uses them.
pub(crate) fn others(units: &[Unit], directories: &[PathBuf]) -> Result<BTreeMap<PathBuf, String>> {
    let mut containers = BTreeSet::new();
    let mut found = BTreeMap::new();
    for directory in directories.iter().filter(|directory| directory.is_dir()) {
        containers.extend(
            users::of(directory)?
                .iter()
                .filter_map(|user| user.groups.container().map(str::to_owned)),
        );
    }
    let mut docker = vec!["docker".to_owned()];
    let mut socket = None;
    for unit in units {
        if let UnitControl::Compose(compose) = &unit.control {
            let Ok(own) = words_of(&command(&compose_words(compose), ["ps", "--quiet"])) else {
                return Ok(found);
            };
            containers.retain(|id| !own.iter().any(|own| id.starts_with(own)));
            docker = with_engine(compose, &["docker"]);
            socket = compose.docker_socket.as_deref();
        }
    }
    for id in &containers {
        let shown = output(&command(&docker, ["inspect", "--format={{json .Config.Labels}}", id])).unwrap_or_default();
        found.extend(unit(&serde_json::from_str(&shown).unwrap_or_default(), socket));
    }
    Ok(found)
}

/// Returns the compose file and a `[[unit]]` table for the project of a container with these labels. Returns `None` for
/// a project that was started with further files besides an override file, because it would run differently as a unit.
fn unit(labels: &BTreeMap<String, String>, socket: Option<&Path>) -> Option<(PathBuf, String)> {
    let label = |suffix: &str| labels.get(&format!("com.docker.compose.project{suffix}"));
    let mut files = label(".config_files")?.split(',');
    let file = Path::new(label(".working_dir")?).join(files.next()?);
    let name = Value::from(label("")?.as_str());
    let path = Value::from(file.to_str()?);
    let mut table = format!(
        "\n[[unit]]\nname = {name}\ncompose = {path}\ncompose_project = {name}\ncritical = false\ncompare = [{path}]\n"
    );
    table.extend(
        socket
            .and_then(Path::to_str)
            .map(|socket| format!("docker_socket = {}\n", Value::from(socket))),
    );
    (file.is_file() && files.all(|other| other.contains("compose.override."))).then_some((file, table))
}
