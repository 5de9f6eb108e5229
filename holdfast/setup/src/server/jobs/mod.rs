//! The site's own cron jobs and timers. One that uses a replicated directory would work on stale files on a standby, and
//! could publish those or delete from its copy.
//!
//! To *guard* a job is to put `holdfast if-active` in front of it, in the job's own file. `holdfast migrate` does that
//! with a [`Plan`], `copies` brings the guarded jobs to the other servers, and `holdfast leave` ends both.

mod copies;
mod files;
mod inventory;
mod shell;
mod text;
mod usage;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, ensure};
use holdfast_cluster::server::left::Left;
use holdfast_config::Config;
use holdfast_system::safe_path::RootedPath;
use holdfast_system::{escape, systemctl};
use serde::{Deserialize, Serialize};

use crate::paths::replicated_directories;

pub use self::copies::export;
pub(crate) use self::copies::install;
use self::files::{Disk, File, Source};
pub use self::inventory::Inventory;
use self::text::Obstacle;
use self::usage::Usage;
use holdfast_cluster::server::services;

/// FusionPBX's installer writes its password for the database into these nightly jobs.
pub(crate) const FUSIONPBX_JOBS: [&str; 2] = [
    "/etc/cron.daily/fusionpbx-backup",
    "/etc/cron.daily/fusionpbx-maintenance",
];

/// What the jobs of one server are judged by.
struct Server {
    disk: Disk,
    /// The files whose jobs a profile guards and copies.
    of_profile: Vec<PathBuf>,
    /// The PBX's services, which vip-agent keeps from starting on a standby.
    services: Vec<String>,
}

impl Server {
    /// Returns `None` for a node that is not the server's own service, because a guard would not ask that node.
    fn of(config: &Config) -> Option<Self> {
        if !holdfast_cluster::server::is_in_servers_network()
            || config.file != Path::new(holdfast_config::defaults::CONFIG_FILE)
        {
            return None;
        }
        let units = &config.units;
        let mut of_profile = Vec::from_iter(units.iter().flat_map(|unit| unit.compare.clone()));
        of_profile.retain(|file| FUSIONPBX_JOBS.iter().any(|job| file == Path::new(job)));
        let mut commands = units.iter().flat_map(|unit| unit.commands());
        if commands.any(|(_, words)| words[0].ends_with("/freepbx/crontab.sh")) {
            of_profile.extend(["/var/spool/cron/crontabs/asterisk", "/var/spool/cron/asterisk"].map(PathBuf::from));
        }
        Some(Self {
            disk: Disk::new("/".into(), replicated_directories(config)),
            of_profile,
            services: services::of(units).map(str::to_owned).collect(),
        })
    }

    /// Returns the schedules that nothing else of Holdfast takes care of.
    fn sources(&self) -> Vec<Source> {
        let mut all = files::sources(&self.disk);
        all.retain(|source| match source {
            Source::Table(file, _) | Source::Script(file) => !self.of_profile.contains(&file.path),
            Source::Timer(timer) => !self.services.contains(&timer.service),
        });
        all
    }

    fn plan(&self, confirmed: &[String]) -> Plan {
        let disk = &self.disk;
        let mut plan = Plan {
            confirmed: confirmed.to_vec(),
            ..Plan::default()
        };
        for source in self.sources() {
            match &source {
                Source::Table(file, owner) => {
                    let mut after = String::new();
                    for (number, (line, job)) in (1..).zip(text::lines(&file.text, owner.as_deref())) {
                        // The scripts that such a line runs are jobs of their own.
                        let job = job.filter(|job| !job.command.contains("run-parts --report /etc/cron."));
                        let guarded = job.and_then(|job| {
                            let name = format!("{}, line {number}", escape::path(&file.path));
                            plan.judge(disk, name, &file.path, &Usage::of_line(disk, &job), job.guarded())
                        });
                        after += guarded.as_deref().unwrap_or(line);
                    }
                    plan.edit(file, after);
                }
                Source::Script(file) => {
                    let (name, guarded) = (escape::path(&file.path), text::guard_script(&file.text));
                    let usage = Usage::of_script(disk, &file.path, &file.text);
                    if let Some(after) = plan.judge(disk, name, &file.path, &usage, guarded) {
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
                    let after = plan.judge(disk, name, first, &Usage::of_timer(disk, timer), guarded);
                    for (file, after) in timer.commands.iter().zip(after.into_iter().flatten()) {
                        plan.edit(file, after);
                    }
                }
            }
        }
        // The files of such a timer are its user's, whose systemd may not even run on another server. So it is neither
        // edited nor copied.
        for timer in files::user_timers(disk) {
            const WHY: Obstacle = "a user's own systemd runs it. Make it a timer of the system, with User=";
            let first = &timer.commands[0].path;
            let name = match timer.user.as_deref() {
                None | Some("") => format!("{} of every user", timer.name),
                Some(user) => format!("{} of the user {user}", timer.name),
            };
            let usage = Usage {
                obstacle: Some(WHY),
                ..Usage::of_timer(disk, &timer)
            };
            plan.judge::<()>(disk, escape::printable(&name), first, &usage, Err(WHY));
        }
        plan
    }

    /// Removes all guards. On a former standby, the jobs that had one are switched off first, and `disable` does that for
    /// a timer.
    fn release(&self, left: Left, disable: impl Fn(&str) -> Result<()>) -> Result<()> {
        let disk = &self.disk;
        let mut scripts = BTreeSet::new();
        let mut must_stop = |usage: Usage| {
            scripts.extend(usage.needs);
            left == Left::AsStandby && usage.is_guarded
        };
        let unguard = |file: &File, text: &str| match text::unguard(text) {
            plain if plain == file.text => Ok(()),
            plain => files::rewrite(&file.path, &plain),
        };
        let all = files::sources(&self.disk);
        // Several timers may share a service, so all of them stop before any loses its guard.
        for source in &all {
            match source {
                Source::Timer(timer) if must_stop(Usage::of_timer(disk, timer)) => disable(&timer.name)?,
                Source::Script(file) if must_stop(Usage::of_script(disk, &file.path, &file.text)) => {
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
                    let lines = text::lines(&file.text, owner.as_deref()).map(|(line, job)| match job {
                        Some(job) if must_stop(Usage::of_line(disk, &job)) || stops_all => {
                            format!("# The PBX has left this server: {}", text::unguard(line))
                        }
                        _ => line.to_owned(),
                    });
                    unguard(file, &String::from_iter(lines))?;
                }
                Source::Script(file) => unguard(file, &file.text)?,
                Source::Timer(timer) => timer.commands.iter().try_for_each(|file| unguard(file, &file.text))?,
            }
        }
        for script in scripts.into_iter().filter_map(File::read) {
            let plain = text::unguard_script(&script.text);
            if plain != script.text {
                files::rewrite(&script.path, &plain)?;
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

/// What becomes of a job in a migration.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fate {
    /// It gets a guard or has one, and the other servers get it too.
    Shared,
    /// It gets a guard or has one, but is not safe on another server.
    Local,
    /// It uses the data, but cannot take a guard.
    Unguardable,
    /// It may use the data, and stays as it is unless the operator confirms that.
    Doubtful,
    /// It is a backup of the whole server, and stays as it is.
    Backup,
    /// Nothing suggests that it uses the data, so it stays as it is.
    Unrelated,
}

pub struct Verdict {
    pub name: String,
    pub fate: Fate,
    pub reason: Option<&'static str>,
    /// The migration must not go on without the operator's consent to this.
    pub needs_answer: bool,
}

impl std::fmt::Display for Verdict {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self.reason {
            Some(reason) => write!(formatter, "{}: {reason}", self.name),
            None => formatter.write_str(&self.name),
        }
    }
}

/// What a migration does with this server's jobs.
#[derive(Default, Serialize, Deserialize)]
pub struct Plan {
    edits: Vec<Edit>,
    #[serde(skip)]
    confirmed: Vec<String>,
    /// One for each job of the site.
    #[serde(skip)]
    pub verdicts: Vec<Verdict>,
}

impl Plan {
    /// Examines this server's jobs. `future` is its configuration after the migration, and `confirmed` names the doubtful
    /// jobs of which the operator has said that they use the data.
    pub fn new(future: &Config, confirmed: &[String]) -> Self {
        Server::of(future).map(|it| it.plan(confirmed)).unwrap_or_default()
    }

    /// Adds the verdict on a job, and returns its `guarded` form if it is to get that.
    fn judge<T>(
        &mut self,
        disk: &Disk,
        name: String,
        file: &Path,
        usage: &Usage,
        guarded: Result<T, Obstacle>,
    ) -> Option<T> {
        // A package's unedited job works as well on the local directories as on any other server.
        if !usage.is_guard_lasting && disk.is_packaged(file) {
            return None;
        }
        let uses_data = usage.uses_data || usage.is_guarded || self.confirmed.contains(&name);
        let (fate, reason) = match (&guarded, usage.obstacle) {
            _ if !uses_data && usage.doubt.is_some() => (Fate::Doubtful, usage.doubt),
            _ if !uses_data && usage.copies_server => (Fate::Backup, None),
            _ if !uses_data => (Fate::Unrelated, None),
            (Err(why), _) if !usage.is_guard_lasting => (Fate::Unguardable, Some(*why)),
            (_, Some(why)) => (Fate::Local, Some(why)),
            (_, None) => (Fate::Shared, None),
        };
        self.verdicts.push(Verdict {
            name,
            fate,
            reason,
            needs_answer: reason.is_some() && !usage.is_guard_lasting,
        });
        for script in usage.needs.iter().filter(|_| usage.detaches) {
            // Other jobs may run the same script, so it must use the data whoever runs it.
            if let Some(script) = File::read(script.clone())
                && let own = Usage::of_script(disk, &script.path, &script.text)
                && own.uses_data
                && !own.is_guard_lasting
                && let Ok(after) = text::guard_script(&script.text)
            {
                self.edit(&script, after);
            }
        }
        guarded.ok().filter(|_| uses_data && !usage.is_guard_lasting)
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
        if self.edits.iter().any(|edit| files::is_unit(&edit.file)) {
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
