//! Writes a systemd drop-in for each unit's service, and keeps the service enabled. Packages and targets then treat the
//! service as on a single server.
//!
//! The drop-in's conditions make systemd skip a start unless the replicated directories are mounted and the agent has
//! granted a *permit* (see `permit`). A service is therefore enabled only after its drop-in is on disk and loaded, and
//! it is disabled before the drop-in is removed.
//!
//! This module decides which files are needed and what they say. `service_files` knows their names, and writes them.

#![expect(
    clippy::disallowed_methods,
    reason = "only root can write to systemd's configuration"
)]

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use holdfast_config::service_files::{self, ServiceFile, Template};
use holdfast_system::systemctl;
use tracing::info;
use vip_agent_core::BootMs;

use super::certbot;
use super::permit::{self, Permit};
use crate::clock;

/// The text of `Template::ShutdownDelay`.
///
/// At a shutdown, systemd stops all services at once, which would hang up the calls. This unit stops before them, and
/// waits while the agent looks for a successor and kills the service. It tells the agent to stop, because systemd does
/// so only after every service that follows `multi-user.target`. Those may be slow, or include the PBX.
const SHUTDOWN_DELAY_TEXT: &str = "\
# Written by Holdfast.
[Unit]
Description=Let Holdfast move the calls of %i before a shutdown
[Service]
Type=oneshot
Slice=system.slice
RemainAfterExit=yes
ExecStop=-/bin/sh -c 'systemctl is-system-running | grep -qx stopping && systemctl kill --kill-who=main vip-agent.service'
ExecStop=-/usr/bin/timeout 5 /bin/sh -c 'while systemctl is-active --quiet %i.service; do sleep 0.05; done'
";
pub(super) const TARGET: &str = "multi-user.target";
/// How often systemd is asked about a service that lacks the usual link.
const ASK_EVERY: Duration = Duration::from_secs(10);

/// What the drop-in of a systemd service says.
pub(crate) struct Conditions {
    pub service: String,
    /// The directories that must be bound.
    pub binds: Vec<PathBuf>,
    /// The file in /run that must exist too, if there are such directories.
    pub marker: PathBuf,
    /// The longest that the agent may wait for a start.
    pub start_limit: Duration,
    /// The further settings from the unit's key `drop_in`.
    pub settings: String,
    /// True if the unit restores its calls after a failover. Its service then gets a shutdown delay.
    pub restores_calls: bool,
}

/// Remembers what earlier calls of `keep` have done, so that they need not ask systemd again.
#[derive(Default)]
pub(crate) struct DropIns {
    /// The list of services at the last removal of outdated drop-ins.
    cleaned_for: Option<Vec<String>>,
    needs_reload: bool,
    /// The services whose shutdown delay has been started.
    delayed: Vec<String>,
    /// When each service was last enabled or found to be enabled, with the error if that has failed.
    asked: BTreeMap<String, (BootMs, Option<String>)>,
}

impl DropIns {
    /// Brings the drop-ins up to date, and enables the services. With `guards_certbot`, certbot gets a drop-in too.
    /// This may wait for systemd.
    pub(crate) fn keep(&mut self, mount: &Path, wanted: &[Conditions], guards_certbot: bool) -> Result<()> {
        if !super::is_booted() {
            return Ok(());
        }
        // The first line tells this node's drop-ins from those of another agent on the same machine.
        let heading = format!("# Written by Holdfast. The service may only start on the data in {mount:?}.\n");
        let services: Vec<_> = wanted.iter().map(|conditions| conditions.service.clone()).collect();
        if !wanted.is_empty() {
            self.write(&ServiceFile::template(Template::Permit), &permit_template_text()?)?;
        }
        // The services that come later stop before the one with the calls. So a service is ordered only against its own
        // delay and those of the later services, which this loop collects in reverse.
        let mut delays = String::new();
        for conditions in wanted.iter().rev() {
            if conditions.restores_calls {
                self.write(&ServiceFile::template(Template::ShutdownDelay), SHUTDOWN_DELAY_TEXT)?;
                let delay = Template::ShutdownDelay.instance(&conditions.service);
                delays += &format!("Wants={delay}\nBefore={delay}\n");
            }
            self.write(
                &ServiceFile::agent_drop_in(&conditions.service),
                &(heading.clone() + &text(conditions, &delays)),
            )?;
        }
        for service in certbot::services().iter().filter(|service| !services.contains(service)) {
            self.keep_certbot(&ServiceFile::agent_drop_in(service), mount, guards_certbot)?;
        }
        if self.cleaned_for.as_ref() != Some(&services) {
            self.remove_others(&heading, &services)?;
            // An earlier agent may have ended before its reload.
            for service in &services {
                self.needs_reload |= systemctl::properties(service, "NeedDaemonReload")? == ["yes"];
            }
            self.cleaned_for = Some(services.clone());
        }
        // systemd must have loaded the drop-ins before a service is enabled.
        if self.needs_reload {
            systemctl::run(&["daemon-reload"])?;
            self.needs_reload = false;
        }
        // `Wants=` acts only at a start, and the service may be running already.
        for conditions in wanted.iter().filter(|conditions| conditions.restores_calls) {
            if !self.delayed.contains(&conditions.service) {
                let delay = Template::ShutdownDelay.instance(&conditions.service);
                systemctl::run(&["start", "--no-block", "--", &delay])?;
                self.delayed.push(conditions.service.clone());
            }
        }
        self.enable(&services)?;
        if services.iter().any(|service| service == "freepbx.service") {
            service_files::guard_fwconsole().context("installing the guard of fwconsole")?;
        }
        Ok(())
    }

    /// Writes and syncs a file unless it already has this text.
    fn write(&mut self, file: &ServiceFile, text: &str) -> Result<()> {
        if !file.read().is_ok_and(|found| found == text) {
            file.write(text)
                .and_then(|()| service_files::sync_directory())
                .with_context(|| format!("writing {}", file.path().display()))?;
            self.needs_reload = true;
        }
        Ok(())
    }

    fn remove(&mut self, file: &ServiceFile) -> Result<()> {
        file.remove()
            .with_context(|| format!("removing {}", file.path().display()))?;
        self.needs_reload = true;
        Ok(())
    }

    /// Writes a drop-in for certbot, or removes it if it is not wanted and this node has written it.
    fn keep_certbot(&mut self, file: &ServiceFile, mount: &Path, is_wanted: bool) -> Result<()> {
        let heading = certbot::heading(mount);
        if is_wanted {
            return self.write(file, &(heading + &certbot::condition()));
        }
        if file.read().is_ok_and(|found| found.starts_with(&heading)) {
            self.remove(file)?;
        }
        Ok(())
    }

    /// Disables each service that has a drop-in with this heading but is not in `services`, and removes that drop-in.
    fn remove_others(&mut self, heading: &str, services: &[String]) -> Result<()> {
        for service in service_files::services_with_agent_drop_in()? {
            let file = ServiceFile::agent_drop_in(&service);
            if !services.contains(&service) && file.read().is_ok_and(|text| text.starts_with(heading)) {
                // systemctl refuses a service that is no longer installed.
                if systemctl::properties(&service, "LoadState")? == ["loaded"] {
                    systemctl::run(&["disable", "--no-reload", "--", &service])?;
                } else if link(&service).is_symlink() {
                    fs::remove_file(link(&service))?;
                }
                self.remove(&file)?;
            }
        }
        Ok(())
    }

    /// Enables the services that lack their link. The next call of `keep` reloads systemd, once for all services.
    fn enable(&mut self, services: &[String]) -> Result<()> {
        let now = clock::now().boot;
        let mut failure = None;
        self.asked.retain(|_, (at, _)| now.since(*at) < ASK_EVERY);
        for service in services.iter().filter(|service| !link(service).is_symlink()) {
            let (_, why) = self.asked.entry(service.clone()).or_insert_with(|| {
                let enabled = enable(service).map(|has_changed| self.needs_reload |= has_changed);
                (now, enabled.err().map(|error| format!("enabling {service}: {error:#}")))
            });
            failure = failure.or(why.clone());
        }
        failure.map_or(Ok(()), |why| Err(anyhow::Error::msg(why)))
    }
}

/// Enables a service, and returns true if that has changed something. A service that is missing or masked is skipped,
/// because the survey of the units reports it.
fn enable(service: &str) -> Result<bool> {
    let found = systemctl::properties(service, "LoadState,WantedBy,UnitFileState,DropInPaths")?;
    let has = |word: &str| found.iter().any(|value| value == word);
    if !has("loaded") || has("transient") || (has(TARGET) && !has("disabled")) {
        return Ok(false);
    }
    ensure!(
        has(&ServiceFile::agent_drop_in(service).path().to_string_lossy()),
        "systemd has not loaded its drop-in"
    );
    match has("generated") {
        // A SysV script has no links. Any other generator decides for itself what is enabled.
        true if !Path::new("/etc/init.d").join(stem(service)).exists() => return Ok(false),
        true => systemctl::run(&["enable", "--no-reload", "--", service])?,
        // `enable` would also enable the sockets and timers in the service's `Also=`.
        false => systemctl::run(&["add-wants", "--no-reload", "--", TARGET, service])?,
    };
    info!("{service} is enabled behind its conditions");
    Ok(true)
}

fn stem(service: &str) -> &str {
    service.strip_suffix(".service").unwrap_or(service)
}

/// Returns the path of the symbolic link that enables the service.
fn link(service: &str) -> PathBuf {
    Path::new(service_files::DIRECTORY).join(format!("{TARGET}.wants/{service}"))
}

/// Returns the text of a drop-in, without its heading. The unit's own settings come first, so that they cannot reset
/// the conditions.
fn text(conditions: &Conditions, delays: &str) -> String {
    let Conditions {
        service,
        binds,
        marker,
        start_limit,
        settings,
        ..
    } = conditions;
    let separator = if settings.is_empty() { "" } else { "\n\n" };
    let permit = Permit::of(service).file().to_owned();
    let line = |path: &PathBuf| format!("ConditionPathExists={}\n", path.to_string_lossy().replace('%', "%%"));
    let files = [&permit].into_iter().chain(binds.first().map(|_| marker));
    let conditions: String = files.map(line).collect();
    let helper = Template::Permit.instance(service);
    // `ExecCondition=` checks the permit again. In newer versions of systemd, `Restart=` ignores conditions, and a
    // site's drop-in can also reset them all by accident.
    format!(
        "{settings}{separator}[Unit]\nWants={helper}\nAfter={helper}\n{delays}{conditions}\
         [Service]\nExecCondition=+/usr/bin/test -e {permit:?}\n{}TimeoutStartSec={}\n",
        mount_condition(binds),
        start_limit.as_secs()
    )
}

/// Returns the lines for `[Service]` that skip a start unless all these directories are mount points.
pub(super) fn mount_condition(directories: &[PathBuf]) -> String {
    if directories.is_empty() {
        return String::new();
    }
    let argument = |directory: &PathBuf| {
        let escaped = directory.to_string_lossy().replace('\\', r"\\").replace('"', r#"\""#);
        format!(
            " \"{}\"",
            escaped.replace('\n', r"\n").replace('%', "%%").replace('$', "$$")
        )
    };
    format!(
        "# With ConditionPathIsMountPoint=, systemd itself would wait for a mount that does not answer.\n\
         ExecCondition=+/bin/sh -c 'for path; do mountpoint --quiet \"$$path\" || exit 1; done' sh{}\n",
        String::from_iter(directories.iter().map(argument))
    )
}

/// Returns the text of `Template::Permit`.
fn permit_template_text() -> Result<String> {
    let program = holdfast_config::version::installed_path()?
        .to_string_lossy()
        .replace('%', "%%");
    Ok(format!(
        "# Written by Holdfast.\n\
         [Unit]\nDescription=Ask Holdfast whether %i may start\nDefaultDependencies=no\nStartLimitIntervalSec=0\n\
         CollectMode=inactive-or-failed\nConditionPathExists={}\n\
         [Service]\nType=oneshot\nSlice=system.slice\nTimeoutStartSec=90\nExecStart={program:?} --before-start %i.service\n",
        permit::DIRECTORY
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn systemd_itself_tests_only_files_in_run() {
        let conditions = Conditions {
            service: "pbx.service".to_owned(),
            binds: vec!["/etc/pbx".into(), r#"/srv/5% "of" $A\B"#.into()],
            marker: "/run/holdfast/bound".into(),
            start_limit: Duration::ZERO,
            settings: String::new(),
            restores_calls: false,
        };
        let text = text(&conditions, "") + &certbot::condition();
        let mut own = text.lines().filter(|line| line.starts_with("Condition"));
        assert!(own.all(|line| line.starts_with("ConditionPathExists=/run/")), "{text}");
        assert!(text.contains(r#" sh "/etc/pbx" "/srv/5%% \"of\" $$A\\B""#), "{text}");
    }
}
