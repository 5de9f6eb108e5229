//! The site's own cron jobs and timers. One that uses a replicated directory would work on stale files on a standby, and
//! could publish those or delete from its copy.
//!
//! To *guard* a job is to put `holdfast if-active` in front of it, in the job's own file. `holdfast migrate` does that
//! with a [`Plan`], `copies` brings the guarded jobs to the other servers, and `holdfast leave` ends both.

mod copies;
mod files;
mod text;
mod usage;

use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, ensure};
use holdfast_beneath::RootedPath;
use holdfast_config::Config;
use holdfast_system::systemctl;
use serde::{Deserialize, Serialize};

pub use self::copies::export;
pub(crate) use self::copies::install;
use self::files::{CRONTAB, File, Source};
use self::text::{CronLine, Obstacle};
use self::usage::Usage;
use crate::local_directories::{binds, links};
use crate::{escape, run, services};

/// FusionPBX's installer writes its password for the database into these nightly jobs.
pub(crate) const FUSIONPBX_JOBS: [&str; 2] = [
    "/etc/cron.daily/fusionpbx-backup",
    "/etc/cron.daily/fusionpbx-maintenance",
];

/// How a server has left its cluster.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Left {
    WithPbx,
    AsStandby,
}

/// What the jobs of one server are judged by.
struct Server {
    root: PathBuf,
    replicated: Vec<PathBuf>,
    /// The files whose jobs a profile guards and copies.
    of_profile: Vec<PathBuf>,
    /// The PBX's services, which vip-agent keeps from starting on a standby.
    services: Vec<String>,
}

impl Server {
    /// Returns `None` for a node that is not the server's own service, because a guard would not ask that node.
    fn of(config: &Config) -> Option<Self> {
        if !crate::is_in_servers_network() || config.file != Path::new(holdfast_config::defaults::CONFIG_FILE) {
            return None;
        }
        let units = &config.units;
        let mut of_profile = Vec::from_iter(units.iter().flat_map(|unit| unit.compare.clone()));
        of_profile.retain(|file| FUSIONPBX_JOBS.iter().any(|job| file == Path::new(job)));
        let mut commands = units.iter().flat_map(|unit| unit.commands());
        if commands.any(|(_, words)| words[0].ends_with("/freepbx/crontab.sh")) {
            of_profile.extend(["/var/spool/cron/crontabs/asterisk", "/var/spool/cron/asterisk"].map(PathBuf::from));
        }
        let directories = binds(units).into_iter().chain(links(units));
        Some(Self {
            root: "/".into(),
            replicated: directories.chain([config.mount.path.clone()]).collect(),
            of_profile,
            services: services::of(units).map(str::to_owned).collect(),
        })
    }

    /// Returns the schedules that nothing else of Holdfast takes care of.
    fn sources(&self) -> Vec<Source> {
        let mut all = files::sources(&self.root);
        all.retain(|source| match source {
            Source::Table(file, _) | Source::Script(file) => !self.of_profile.contains(&file.path),
            Source::Timer(timer) => !self.services.contains(&timer.service),
        });
        all
    }

    fn usage(&self, code: &str) -> Usage {
        Usage::of(code, &self.replicated)
    }

    /// A package's own job works as well on the local directories as on any other server. /etc/crontab comes from a
    /// package, but is there to be edited.
    fn is_packaged(&self, file: &Path) -> bool {
        file != self.root.join(CRONTAB) && run(&["dpkg-query", "--search", &file.to_string_lossy()]).is_ok()
    }

    fn plan(&self) -> Plan {
        let mut plan = Plan::default();
        for source in self.sources() {
            match &source {
                Source::Table(file, owner) => {
                    let mut shell = "/bin/sh";
                    let mut after = String::new();
                    for (number, line) in (1..).zip(file.text.split_inclusive('\n')) {
                        shell = text::values(line, "SHELL").last().unwrap_or(shell);
                        let guarded = CronLine::parse(line, owner.as_deref()).and_then(|job| {
                            let name = format!("{}, line {number}", escape::path(&file.path));
                            let is_used = |line: &&str| {
                                text::assignment(line).is_some_and(|(name, _)| {
                                    [format!("${name}"), format!("${{{name}}}")]
                                        .iter()
                                        .any(|it| job.command.contains(it))
                                })
                            };
                            let code = Vec::from_iter(after.lines().filter(is_used).chain([job.command])).join("\n");
                            plan.judge(self, name, &file.path, &code, job.guarded(shell))
                        });
                        after += guarded.as_deref().unwrap_or(line);
                    }
                    plan.edit(file, after);
                }
                Source::Script(file) => {
                    let (name, guarded) = (escape::path(&file.path), text::guard_script(&file.text));
                    if let Some(after) = plan.judge(self, name, &file.path, &file.text, guarded) {
                        plan.edit(file, after);
                    }
                }
                Source::Timer(timer) => {
                    let first = &timer.commands[0].path;
                    let guarded: Result<Vec<_>, _> = match first.extension().is_some_and(|it| it == "service") {
                        true => timer.commands.iter().map(|it| text::guard_service(&it.text)).collect(),
                        false => Err("its service comes from a package"),
                    };
                    let name = escape::printable(&timer.name);
                    let after = plan.judge(self, name, first, &timer.code(), guarded);
                    for (file, after) in timer.commands.iter().zip(after.into_iter().flatten()) {
                        plan.edit(file, after);
                    }
                }
            }
        }
        plan
    }

    /// Removes all guards. On a former standby, the jobs that had one are switched off first, and `disable` does that for
    /// a timer.
    fn release(&self, left: Left, disable: impl Fn(&str) -> Result<()>) -> Result<()> {
        let must_stop = |code: &str| left == Left::AsStandby && self.usage(code).is_guarded;
        let unguard = |file: &File, text: &str| match text::unguard(text) {
            plain if plain == file.text => Ok(()),
            plain => files::rewrite(&file.path, &plain),
        };
        let all = files::sources(&self.root);
        // Several timers may share a service, so all of them stop before any loses its guard.
        for source in &all {
            match source {
                Source::Timer(timer) if must_stop(&timer.code()) => disable(&timer.name)?,
                Source::Script(file) if must_stop(&file.text) => {
                    let script = RootedPath::anywhere(&file.path).and_then(|script| script.node());
                    script
                        .and_then(|script| script.set_mode(0o600))
                        .with_context(|| format!("switching {} off", escape::path(&file.path)))?;
                }
                _ => {}
            }
        }
        for source in &all {
            match source {
                Source::Table(file, owner) => {
                    let stops_all = left == Left::AsStandby && text::has_freepbx_shell(&file.text);
                    let switch_off = |line: &str| match CronLine::parse(line, owner.as_deref()) {
                        Some(job) if stops_all || must_stop(job.command) => {
                            format!("# The PBX has left this server: {}", text::unguard(line))
                        }
                        _ => line.to_owned(),
                    };
                    unguard(
                        file,
                        &String::from_iter(file.text.split_inclusive('\n').map(switch_off)),
                    )?;
                }
                Source::Script(file) => unguard(file, &file.text)?,
                Source::Timer(timer) => timer.commands.iter().try_for_each(|file| unguard(file, &file.text))?,
            }
        }
        Ok(())
    }
}

#[derive(Serialize, Deserialize)]
struct Edit {
    file: PathBuf,
    before: String,
    after: String,
}

/// What a migration does with this server's jobs. The lists name them for the operator.
#[derive(Default, Serialize, Deserialize)]
pub struct Plan {
    edits: Vec<Edit>,
    /// The jobs that get a guard or have one, and that the other servers get too.
    #[serde(skip)]
    pub guarded: Vec<String>,
    /// The jobs that would need a guard, each with the reason why it gets none.
    #[serde(skip)]
    pub unguarded: Vec<String>,
    /// The backups of the whole server, which stay as they are.
    #[serde(skip)]
    pub backups: Vec<String>,
}

impl Plan {
    /// Examines this server's jobs. `future` is its configuration after the migration.
    pub fn new(future: &Config) -> Self {
        Server::of(future).map(|server| server.plan()).unwrap_or_default()
    }

    /// Adds a job to its list, and returns its `guarded` form if it is to get that.
    fn judge<T>(
        &mut self,
        server: &Server,
        name: String,
        file: &Path,
        code: &str,
        guarded: Result<T, Obstacle>,
    ) -> Option<T> {
        let mut usage = server.usage(code);
        usage.uses_data |= usage.is_guarded;
        if usage.is_guard_lasting && usage.obstacle.is_none() {
            self.guarded.push(name);
            return None;
        }
        if !(usage.uses_data || usage.copies_server || usage.mirrors) || server.is_packaged(file) {
            return None;
        }
        // On several servers, such a job would mix their own files in one copy.
        let guarded = match usage.copies_server {
            true if usage.uses_data || usage.mirrors_server => Err("it also copies this server's own files"),
            true => {
                self.backups.push(name);
                return None;
            }
            false if !usage.uses_data => Err("it deletes from a copy, and may read a replicated directory"),
            false => usage.obstacle.map_or(guarded, Err),
        };
        match &guarded {
            Ok(_) => self.guarded.push(name),
            Err(why) => self.unguarded.push(format!("{name}: {why}")),
        }
        guarded.ok()
    }

    fn edit(&mut self, file: &File, after: String) {
        if after != file.text {
            self.edits.push(Edit {
                file: file.path.clone(),
                before: file.text.clone(),
                after,
            });
        }
    }

    /// Adds the guards. It can be repeated, and fails for a file that has changed since the plan was made.
    pub fn apply(&self) -> Result<()> {
        for Edit { file, before, after } in &self.edits {
            let present = files::read(file);
            if present.as_ref() != Some(after) {
                ensure!(
                    present.as_ref() == Some(before),
                    "{} was changed meanwhile. Repeat the command; it imports only the changes",
                    escape::path(file)
                );
                files::rewrite(file, after)?;
            }
        }
        self.reload()
    }

    /// Undoes `apply`. A file that has been edited since keeps that edit, and loses its guards.
    pub fn undo(&self) -> Result<()> {
        for Edit { file, before, after } in &self.edits {
            match files::read(file) {
                Some(present) if present == *after => files::rewrite(file, before)?,
                Some(present) if present != *before && !text::has_guard(before) => {
                    files::rewrite(file, &text::unguard(&present))?;
                }
                _ => {}
            }
        }
        self.reload()
    }

    fn reload(&self) -> Result<()> {
        if self
            .edits
            .iter()
            .any(|edit| edit.file.starts_with(crate::files::SYSTEMD))
        {
            systemctl::run(&["daemon-reload"])?;
        }
        Ok(())
    }
}

/// Makes the jobs of a server that has left independent of Holdfast. They go on where the PBX is, and nowhere else.
pub fn release(config: &Config, left: Left) -> Result<()> {
    let Some(server) = Server::of(config) else {
        return Ok(());
    };
    server.release(left, |timer| Ok(systemctl::control(&["disable", "--now"], &[timer])?))?;
    Ok(systemctl::run(&["daemon-reload"]).map(drop)?)
}

#[cfg(test)]
mod tests;
