//! One node's part in `holdfast backup setup`.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, ensure};
use holdfast_cluster::server::files::SYSTEMD;
use holdfast_cluster::server::services::write_file;
use holdfast_cluster::server::{ANSWER_WITHIN, SETTINGS_FILE, backup_key};
use holdfast_config::assignments;
use holdfast_config::preflight::files::find_program;
use holdfast_proto::setup::backup_settings::Stage;
use holdfast_proto::setup::{BackupSettings, BackupsSetUp};
use holdfast_system::safe_path::RootedPath;
use holdfast_system::{Limit, Program, escape, systemctl};

pub(crate) const PASSWORD_FILE: &str = "backup.password";
const TIMER: &str = "holdfast-backup.timer";

/// Returns a variable assignment that the shell and systemd parse in the same way.
pub(crate) fn assignment(name: &str, value: &str) -> Result<String> {
    ensure!(
        !value.contains(char::is_control),
        "{name}: expected a value without control characters"
    );
    let escaped = value
        .chars()
        .flat_map(|it| [r#"\"$`"#.contains(it).then_some('\\'), Some(it)]);
    Ok(format!("{name}=\"{}\"\n", String::from_iter(escaped.flatten())))
}

/// Runs restic with only these settings, as the timer's job would.
pub fn restic(settings: &BackupSettings, arguments: &[&str]) -> Result<String> {
    let mut program = Program::new("/bin/sh", Limit::Total(ANSWER_WITHIN));
    program
        .named(format!("restic {}", arguments[0]))
        .args([
            "-c",
            r#"set -a; eval "$SETTINGS" >&2; exec restic --no-cache "$@""#,
            "holdfast",
        ])
        .args(arguments)
        .env_clear()
        .envs(std::env::var_os("PATH").map(|path| ("PATH", path)))
        .env("SETTINGS", &settings.text)
        .env("RESTIC_PASSWORD", &settings.password);
    Ok(program.output()?)
}

/// Writes the file, and returns the numbered name under which its previous contents are kept, if they differ. They are
/// kept because they may be the only way to access an earlier repository.
#[expect(clippy::disallowed_methods, reason = "the file is next to root's configuration")]
fn replace(file: &Path, text: &str) -> Result<Option<String>> {
    let mut kept = None;
    if fs::read(file).is_ok_and(|old| old.trim_ascii() != text.trim().as_bytes()) {
        kept = (1..u32::MAX)
            .map(|number| format!("{}.{number}", file.display()))
            .find(|it| !Path::new(it).exists());
        kept.iter()
            .try_for_each(|it| fs::hard_link(file, it))
            .with_context(|| format!("keeping {}", escape::path(file)))?;
    }
    write_file(file, text, 0o600).map(|()| kept)
}

/// Writes the password unless this node has one, so that a new repository is never left without it.
pub(crate) fn keep_password(config_file: &Path, password: &str) -> Result<()> {
    let file = config_file.with_file_name(PASSWORD_FILE);
    if file.exists() {
        Ok(())
    } else {
        write_file(&file, &format!("{password}\n"), 0o600)
    }
}

fn schedule_file() -> PathBuf {
    Path::new(SYSTEMD).join(format!("{TIMER}.d/setup.conf"))
}

/// Returns the schedule that an earlier setup has written.
pub(crate) fn installed_calendar() -> Option<String> {
    let text = fs::read_to_string(schedule_file()).ok()?;
    assignments::values(&text, "OnCalendar").last().map(str::to_owned)
}

pub fn set_up(config_file: &Path, settings: &BackupSettings) -> Result<BackupsSetUp> {
    ensure!(
        find_program("restic").is_some(),
        "restic is not installed there; run `apt install restic`"
    );
    let mut answer = BackupsSetUp::default();
    match settings.stage() {
        Stage::Check => {}
        // `restic cat` takes a lock, so it also tests that the repository is writable.
        Stage::Test => {
            let config = restic(settings, &["cat", "config"])?;
            config
                .split('"')
                .skip_while(|word| *word != "id")
                .nth(2)
                .context("restic has printed no id")?
                .clone_into(&mut answer.repository_id);
        }
        Stage::Install => {
            // This node has passed the test with its own SSH files.
            for copy in backup_key::unused(config_file) {
                let removed = RootedPath::entry(&copy).and_then(|copy| copy.remove_file());
                removed.with_context(|| format!("removing {}", escape::path(&copy)))?;
            }
            let password = config_file.with_file_name(PASSWORD_FILE);
            let text = settings.text.clone() + &assignment("RESTIC_PASSWORD_FILE", &password.to_string_lossy())?;
            let kept = [
                replace(&password, &format!("{}\n", settings.password))?,
                replace(&config_file.with_file_name(SETTINGS_FILE), &text)?,
            ];
            answer.note = kept
                .into_iter()
                .flatten()
                .map(|it| format!("The previous file is {it}. "))
                .collect();
        }
        Stage::Schedule
            if config_file != Path::new(holdfast_config::defaults::CONFIG_FILE)
                || !holdfast_cluster::server::services::exists(TIMER) =>
        {
            "WARNING: systemd does not run this node, so schedule `holdfast backup run --once-per-cluster` yourself."
                .clone_into(&mut answer.note);
        }
        Stage::Schedule => {
            // `setup.conf` sorts after the `override.conf` of `systemctl edit`, so its schedule takes precedence.
            let text = format!(
                "# Written by `holdfast backup setup`.\n[Timer]\nOnCalendar=\nOnCalendar={}\n",
                settings.calendar
            );
            write_file(&schedule_file(), &text, 0o644)?;
            systemctl::run(&["enable", TIMER])?;
            systemctl::run(&["restart", TIMER])?;
        }
    }
    Ok(answer)
}
