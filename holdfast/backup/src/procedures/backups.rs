//! `holdfast backup setup`: gives all nodes the settings of the backup job, and makes the first backup. It interrupts
//! nothing.
//!
//! The backup job is a systemd timer that runs restic. Its settings are a file of environment variables next to the
//! configuration, and the repository's password is in a second file.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use holdfast_cluster::client::block_on;
use holdfast_cluster::client::nodes::Nodes;
use holdfast_cluster::client::outcome::State;
use holdfast_cluster::procedure::runner::{Action, Check, Procedure, Step, Superseded};
use holdfast_cluster::procedure::session::Session;
use holdfast_cluster::procedure::{Context, Ended, job};
use holdfast_cluster::server::local_directories::binds;
use holdfast_cluster::server::{ANSWER_WITHIN, SETTINGS_FILE};
use holdfast_config::{Config, text};
use holdfast_health::status::view::Cluster;
use holdfast_health::status::{Key, Owner};
use holdfast_proto::setup::BackupSettings;
use holdfast_proto::setup::backup_settings::Stage;
use holdfast_system::program::Output;
use holdfast_system::safe_path::RootedPath;
use holdfast_system::{Limit, Program, escape};
use serde::{Deserialize, Serialize};

use crate::install::{PASSWORD_FILE, assignment, keep_password, restic};
use crate::restic::history::note_password;
use crate::restic::{Repository, names_repository};

pub const NAME: &str = "backup";
const TEMPLATE: &str = include_str!("../../../../deploy/backup/backup.env");
/// The prefixes of the variables of restic's back ends. They are copied from the operator's environment to the
/// settings.
const INHERITED: [&str; 9] = [
    "AWS_",
    "AZURE_",
    "B2_",
    "GOOGLE_",
    "OS_",
    "RCLONE_",
    "RESTIC_CA",
    "RESTIC_REST_",
    "ST_",
];
const HOUR_S: u64 = 3600;
/// The limit for a first backup that makes no progress. It may wait for the backup of another node, and for a
/// repository that is locked.
const PROGRESS_WITHIN: Duration = Duration::from_secs(2 * HOUR_S);

#[derive(Clone, Serialize, Deserialize)]
pub struct Job {
    /// The contents of the settings file.
    text: String,
    password: String,
    /// The interval between two backups.
    every_s: u64,
    /// The setup leaves the interval as it is, so it also keeps a limit that `holdfast backup expect` has set.
    #[serde(default)]
    pub keeps_limit: bool,
    #[serde(default)]
    origin: Origin,
}

/// Where the password comes from.
#[derive(Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
enum Origin {
    #[default]
    Node,
    Operator,
    Generated,
}

/// Returns the password that restic takes from these settings, whatever the operator's environment has.
pub(crate) fn password_in(settings: &str) -> Result<String> {
    let repository = Repository::with_settings(&format!(
        "unset RESTIC_PASSWORD_COMMAND RESTIC_PASSWORD_FILE RESTIC_PASSWORD\n{settings}"
    ))?;
    let setting = |name| repository.setting(name).filter(|value| !value.is_empty());
    let password = if let Some(command) = setting("RESTIC_PASSWORD_COMMAND") {
        let words = ["/bin/sh", "-c", &format!("set -a; eval \"$SETTINGS\" >&2; {command}")];
        Program::from_words(&words, Limit::Total(ANSWER_WITHIN))
            .named("RESTIC_PASSWORD_COMMAND".to_owned())
            .env("SETTINGS", settings)
            .output()?
    } else if let Some(file) = setting("RESTIC_PASSWORD_FILE") {
        text::read_intact(file.as_ref(), &[]).with_context(|| format!("reading {}", escape::path(&file)))?
    } else {
        setting("RESTIC_PASSWORD").unwrap_or_default()
    };
    ensure!(
        !password.trim().is_empty(),
        "these settings give no password. Run `holdfast backup setup`"
    );
    Ok(password.trim().to_owned())
}

/// Records that the operator has a copy of the backups' `password`, if `answer` is that password.
pub(crate) fn confirm_password(password: &str, answer: &str, socket: &Path) -> Result<()> {
    ensure!(answer == password, "that is not the password of the backups");
    note_password(false, socket)
}

/// Returns the timer's systemd calendar expression for this interval, or `None` if the interval is not supported. All
/// nodes must start the job at the same moments, so the interval must divide the hour or the day.
pub(crate) fn calendar(every_s: u64) -> Option<String> {
    match every_s {
        600 | 720 | 900 | 1200 | 1800 => Some(format!("*-*-* *:00/{}:00 UTC", every_s / 60)),
        86_400 => Some("*-*-* 02:30:00 UTC".to_owned()),
        _ => [1, 2, 3, 4, 6, 8, 12]
            .iter()
            .find(|hours| *hours * HOUR_S == every_s)
            .map(|hours| format!("*-*-* 00/{hours}:30:00 UTC")),
    }
}

/// Returns the interval that an earlier setup has given this node's timer.
pub(crate) fn installed_interval_s() -> Option<u64> {
    let installed = crate::install::installed_calendar()?;
    (60..=24 * HOUR_S)
        .step_by(60)
        .find(|interval_s| calendar(*interval_s).as_ref() == Some(&installed))
}

/// Returns true if systemd and the shell read this line of the settings alike. The timer's job gets the settings from
/// systemd, and a command gets them from the shell.
fn is_portable(line: &str) -> bool {
    let Some((name, value)) = line.split_once('=').filter(|_| !line.starts_with('#')) else {
        return line.is_empty() || line.starts_with('#');
    };
    let within = |quote| value.strip_prefix(quote)?.strip_suffix(quote);
    let is_literal = match (within('\''), within('"')) {
        (Some(text), _) => !text.contains('\''),
        (_, Some(text)) => {
            let rest = [r"\\", r"\$", r"\`", r#"\""#]
                .iter()
                .fold(text.to_owned(), |rest, escape| rest.replace(escape, ""));
            !rest.contains(['$', '`', '"'])
        }
        _ => value
            .chars()
            .all(|character| character.is_alphanumeric() || "%+,-./:=@_".contains(character)),
    };
    is_literal
        && name
            .chars()
            .all(|character| character.is_ascii_alphanumeric() || character == '_')
}

impl job::Job for Job {
    const KEY: &str = "Backups";

    fn act(&mut self, cx: &Context, action: &Action, _: Option<Owner<'_>>) -> Result<()> {
        let config = &cx.config()?;
        let ask = |node, stage| {
            let answer = block_on(Nodes(config).set_up_backups(node, self.settings(stage)))?;
            if !answer.note.is_empty() {
                cx.say(&format!("  {}: {}", Nodes(config).name(node), answer.note.trim_end()));
            }
            anyhow::Ok(answer.repository_id)
        };
        match action {
            Action::TestRepository => {
                if let Err(open_error) = self.existing() {
                    let new = Some(config.file.with_file_name(PASSWORD_FILE)).filter(|file| !file.exists());
                    // A repeated setup finds the password in its file, and no longer knows that it was generated.
                    if self.origin == Origin::Generated {
                        note_password(true, &cx.socket)?;
                    }
                    // Store the password first, so that a new repository is never left without it.
                    keep_password(&config.file, &self.password)?;
                    // restic refuses `init` for a repository that exists, so a wrong password does no harm.
                    restic(&self.settings(Stage::Test), &["init"]).map_err(|error| {
                        // Remove a password file that was only just written, because it opens nothing.
                        let _ = new.map(|file| RootedPath::anywhere(&file)?.remove_file());
                        anyhow!("the repository can be neither opened nor created. If it exists, give its password with --password-file.\n{open_error:#}\n{error:#}")
                    })?;
                }
                let ids = members(config)
                    .map(|node| ask(node, Stage::Test))
                    .collect::<Result<Vec<_>>>();
                let ids = ids.context("root must reach the repository from every node, without a question")?;
                ensure!(
                    ids.iter().all(|id| *id == ids[0]),
                    "the nodes find different repositories at that address. Mount the same share on each"
                );
                Ok(())
            }
            Action::InstallBackups(node) if *node != config.this && !self.is_installed(config) => Err(Superseded(
                "this node's settings have been changed since. Repeat `holdfast backup setup`".into(),
            )
            .into()),
            Action::InstallBackups(node) => ask(*node, Stage::Install).map(drop),
            Action::ScheduleBackups(node) => ask(*node, Stage::Schedule).map(drop),
            Action::BackUp => {
                crate::restic::history::note_setup(&self.existing()?, &cx.socket)?;
                if self.origin == Origin::Operator {
                    note_password(false, &cx.socket)?;
                }
                backup(cx, &["run"])?;
                if self.keeps_limit
                    && Cluster::of(&cx.status()?)
                        .in_force(Key::BackupMaxAge)
                        .is_some_and(|order| order.value != "0")
                {
                    return Ok(());
                }
                // Set the age at which the last backup is overdue: four intervals, within bounds.
                backup(
                    cx,
                    &["expect", &format!("{}s", (4 * self.every_s).clamp(HOUR_S, 36 * HOUR_S))],
                )
            }
            _ => bail!("the setup of backups has no action {action:?}"),
        }
    }

    /// Checks that a node has restic. Empty settings ask the node for nothing else.
    fn check(&mut self, cx: &Context, check: &Check) -> Result<State> {
        let Check::HasRestic(node) = check else {
            bail!("the setup of backups has no check {check:?}")
        };
        block_on(Nodes(&cx.config()?).set_up_backups(*node, BackupSettings::default())).map(|_| State::MET)
    }
}

impl Job {
    /// Builds the new settings from this node's present ones, or else from the template. Lines that this setup does not
    /// replace are kept. If no password is found anywhere, a random one is generated.
    pub fn new(config: &Config, repository: &str, password_file: Option<&Path>, every_s: u64) -> Result<Self> {
        let path = Path::new(repository.trim_start_matches("local:"));
        ensure!(
            path.is_absolute() || (repository.contains(':') && !repository.starts_with("local:")),
            "expected an absolute path or an address of restic, such as sftp:backup@host:/srv/pbx; got {repository:?}"
        );
        ensure!(
            !binds(&config.units)
                .iter()
                .chain([&config.mount.path, &config.store.path])
                .any(|directory| path.starts_with(directory)),
            "the repository must be outside the replicated data and the store"
        );
        let read =
            |file: &Path| text::read_intact(file, &[]).with_context(|| format!("reading {}", escape::path(file)));
        let [settings, own] = [SETTINGS_FILE, PASSWORD_FILE].map(|name| config.file.with_file_name(name));
        let earlier = if settings.exists() {
            text::read_intact(&settings, &['#']).with_context(|| format!("reading {}", escape::path(&settings)))?
        } else {
            TEMPLATE.to_owned()
        };
        let present =
            Repository::with_settings(&earlier).with_context(|| format!("reading {}", escape::path(&settings)))?;
        let named = present.setting("RESTIC_PASSWORD_FILE").filter(|_| settings.exists());
        let own = named.map_or(own, Into::into);
        // The password comes from the first of these: the option, the operator's environment, this node's password file
        // and the present settings.
        let given_file = password_file
            .map(Path::to_owned)
            .or(std::env::var_os("RESTIC_PASSWORD_FILE").map(Into::into));
        let (password, origin) = match (given_file, std::env::var("RESTIC_PASSWORD")) {
            (Some(file), _) if file.canonicalize().ok() == own.canonicalize().ok() => (read(&file)?, Origin::Node),
            (Some(file), _) => (read(&file)?, Origin::Operator),
            (None, Ok(password)) => (password, Origin::Operator),
            (None, _) if own.exists() => (read(&own)?, Origin::Node),
            (None, _) => match present.setting("RESTIC_PASSWORD") {
                Some(password) => (password, Origin::Node),
                None => (format!("{:032x}", rand::random::<u128>()), Origin::Generated),
            },
        };
        ensure!(!password.trim().is_empty(), "the password is empty");
        let all = std::env::vars_os().filter_map(|(name, value)| name.into_string().ok().zip(value.into_string().ok()));
        let mut variables: Vec<_> = all
            .filter(|(name, _)| INHERITED.iter().any(|prefix| name.starts_with(prefix)))
            .collect();
        variables.push(("RESTIC_REPOSITORY".to_owned(), repository.to_owned()));
        let is_kept = |line: &&str| {
            let name = line.split('=').next().unwrap_or_default();
            !names_repository(name) && variables.iter().all(|(other, _)| other != name)
        };
        let mut text = String::new();
        let lines = earlier
            .lines()
            .map(|line| line.trim().trim_start_matches("export ").trim_start());
        for (number, line) in (1..).zip(lines).filter(|(_, line)| is_kept(line)) {
            ensure!(
                is_portable(line),
                "{}, line {number}: expected NAME='value', because systemd and the shell would read this line differently",
                escape::path(&settings)
            );
            text.extend([line, "\n"]);
        }
        for (name, value) in &variables {
            text += &assignment(name, value)?;
        }
        Ok(Self {
            text,
            password: password.trim().to_owned(),
            every_s,
            keeps_limit: false,
            origin,
        })
    }

    fn settings(&self, stage: Stage) -> BackupSettings {
        BackupSettings {
            stage: stage.into(),
            text: self.text.clone(),
            password: self.password.clone(),
            calendar: calendar(self.every_s).unwrap_or_default(),
        }
    }

    /// Returns true if this node has this job's settings and password. It is false if the operator has replaced them
    /// while a step waited for another node.
    fn is_installed(&self, config: &Config) -> bool {
        let read = |name| text::read(&config.file.with_file_name(name)).unwrap_or_default();
        read(SETTINGS_FILE).starts_with(&self.text) && read(PASSWORD_FILE).trim() == self.password
    }

    /// Returns the repository if it exists and the password opens it.
    pub fn existing(&self) -> Result<Repository> {
        restic(&self.settings(Stage::Test), &["cat", "config", "--no-lock"])?;
        Repository::with_settings(&format!(
            "unset RESTIC_REPOSITORY_FILE RESTIC_PASSWORD_FILE RESTIC_PASSWORD_COMMAND\n{}{}",
            self.text,
            assignment("RESTIC_PASSWORD", &self.password)?
        ))
    }

    /// Runs the setup. It replaces an unfinished setup instead of continuing it, because those settings may have been
    /// wrong.
    pub fn run(self, cx: &Context) -> Result<Ended> {
        let config = cx.config()?;
        let nodes: Vec<_> = members(&config)
            .map(|node| (node, config.cluster.nodes[node].name.as_str()))
            .collect();
        Session::open(cx, NAME)?.begin(procedure(&nodes), self, Duration::ZERO, Vec::new())
    }
}

/// Returns the nodes that have not been removed, this one first.
fn members(config: &Config) -> impl Iterator<Item = usize> {
    (0..3)
        .map(|step| (config.this + step) % 3)
        .filter(|node| !config.cluster.nodes[*node].removed)
}

/// Runs `holdfast backup` with the installed settings, whatever the operator's environment has.
fn backup(cx: &Context, arguments: &[&str]) -> Result<()> {
    let mut program = Program::new(
        holdfast_config::version::installed_path()?,
        Limit::Idle(PROGRESS_WITHIN),
    );
    program
        .named(format!("holdfast backup {}", arguments[0]))
        .arg("backup")
        .args(arguments)
        .arg("--config")
        .arg(&cx.config_file)
        .env_clear()
        .env("RESTIC_CACHE_DIR", Repository::CACHE)
        .envs(std::env::vars_os().filter(|(name, _)| !names_repository(&name.to_string_lossy())));
    Ok(program.interactive().output_to(Output::Inherited).output().map(drop)?)
}

/// Returns the steps. `nodes` has each node's position in the configuration and its name, this node first. Installing
/// the settings on this node is the point of no return, and a peer that fails afterwards gets them later.
pub fn procedure(nodes: &[(usize, &str)]) -> Procedure {
    let mut steps = vec![Step {
        guards: nodes.iter().map(|(node, _)| Check::HasRestic(*node)).collect(),
        ..Step::new("Testing the repository from each node", [Action::TestRepository])
    }];
    for (position, (node, name)) in nodes.iter().enumerate() {
        steps.push(Step {
            commits: (position == 0).then_some(Check::Always),
            node: (position > 0).then_some(*node),
            ..Step::new(
                format!("Installing the settings and the timer on {name}"),
                [Action::InstallBackups(*node), Action::ScheduleBackups(*node)],
            )
        });
    }
    steps.push(Step::new("Making the first backup", [Action::BackUp]));
    Procedure::new("backup setup", &[Check::NoOtherProcedure], steps)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_password_comes_from_where_restic_takes_it() {
        let mut file = tempfile::NamedTempFile::new().unwrap();
        std::io::Write::write_all(&mut file, b"second\n").unwrap();
        let mut settings = "RESTIC_REPOSITORY=/srv/backup\n".to_owned();
        assert!(password_in(&settings).is_err());
        for (line, expected) in [
            ("RESTIC_PASSWORD=first\n".to_owned(), "first"),
            (format!("RESTIC_PASSWORD_FILE={}\n", file.path().display()), "second"),
            (
                "VAULT=third\nRESTIC_PASSWORD_COMMAND='printenv VAULT'\n".to_owned(),
                "third",
            ),
        ] {
            settings += &line;
            assert_eq!(password_in(&settings).unwrap(), expected);
        }
    }

    #[test]
    fn only_lines_that_systemd_and_the_shell_read_alike_are_portable() {
        let written = assignment("A", r#"\$ "`\"#).unwrap();
        assert!(
            TEMPLATE
                .lines()
                .chain(["A='$B c'", "A=", written.trim()])
                .all(is_portable)
        );
        for line in [
            "A=$B",
            r#"A="\\$B""#,
            "A=b c",
            "A=b # c",
            "A=~/b",
            "export A=b",
            ". /etc/keys",
        ] {
            assert!(!is_portable(line), "{line}");
        }
    }
}
