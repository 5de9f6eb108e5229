//! The PBX as it runs before the migration: how it is stopped, and whether it still uses its data.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use anyhow::{Result, bail};
use holdfast_config::{Compose, Unit, UnitControl};
use holdfast_host::migration::with_triggers;
use holdfast_host::{mounts, run};

/// Returns the commands that stop the units, the last unit first.
pub fn stop_commands(units: &[Unit]) -> Result<Vec<Vec<String>>> {
    let command = |unit: &Unit| match &unit.control {
        UnitControl::Systemd { unit } => Ok([vec!["systemctl".into(), "stop".into()], with_triggers(unit)?].concat()),
        UnitControl::Compose(compose) => stop_compose(compose, unit.stop_timeout.as_secs()),
        _ => bail!(
            "unit {} is neither a systemd service nor a Compose project. Pass the command that stops the running PBX with --stop",
            unit.name
        ),
    };
    units.iter().rev().map(command).collect()
}

fn stop_compose(compose: &Compose, timeout_s: u64) -> Result<Vec<String>> {
    let mut words = Vec::new();
    if let Some(socket) = &compose.docker_socket {
        words.extend(["env".into(), format!("DOCKER_HOST=unix://{}", socket.display())]);
    }
    match run(&["docker", "compose", "version"]) {
        Ok(()) => words.extend(["docker".into(), "compose".into()]),
        Err(_) => words.push("docker-compose".into()),
    }
    words.push(format!("--file={}", compose.file.display()));
    words.extend(compose.project.iter().map(|name| format!("--project-name={name}")));
    // This fails while the PBX still runs if Compose, its file or Docker does not work.
    run(&[&words[..], &["ps".into()]].concat())?;
    words.extend(["stop".into(), format!("--timeout={timeout_s}")]);
    Ok(words)
}

/// Names the processes that have a file in the directory open for writing, or whose container mounts a part of it.
/// What they wrote later would go to the old data and never reach the cluster.
pub fn users(directory: &Path) -> Vec<String> {
    let writes = |process: &Path| {
        let mut descriptors = fs::read_dir(process.join("fd")).into_iter().flatten().flatten();
        // The link's own mode tells how the file was opened.
        descriptors.any(|it| {
            fs::read_link(it.path()).is_ok_and(|file| file.starts_with(directory))
                && it.metadata().is_ok_and(|link| link.mode() & 0o200 != 0)
        })
    };
    let (volume, own) = (mounts::containing(directory), mounts::of(Path::new("/proc/self")));
    let leads_there = |mount: &mounts::Mount| {
        let is_inherited = own
            .iter()
            .any(|it| it.device == mount.device && it.root == mount.root && it.point == mount.point);
        !is_inherited
            && volume.as_ref().is_some_and(|volume| {
                let inside = directory.strip_prefix(&volume.point).unwrap_or(directory);
                mount.device == volume.device && mount.root.starts_with(volume.root.join(inside))
            })
    };
    mounts::processes()
        .filter(|process| writes(process) || mounts::of(process).iter().any(leads_there))
        .filter_map(|process| {
            Some(format!(
                "{} (process {})",
                fs::read_to_string(process.join("comm")).ok()?.trim(),
                process.file_name()?.display()
            ))
        })
        .collect()
}
