//! Checks a systemd service from its files: that it is installed, and has its programs and its user.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use holdfast_system::accounts::Account;

use super::{Checked, Fault, regular_file};
use crate::assignments;

const KEY: &str = "systemd";
/// Where systemd looks for a service, in its order of precedence.
const SYSTEMD_DIRECTORIES: [&str; 9] = [
    "/run/systemd/transient",
    "/run/systemd/generator.early",
    "/etc/systemd/system",
    "/run/systemd/system",
    "/run/systemd/generator",
    "/usr/local/lib/systemd/system",
    "/usr/lib/systemd/system",
    "/lib/systemd/system",
    "/run/systemd/generator.late",
];

pub(super) fn check(name: &str, mount: &Path, checked: &mut Checked) {
    let fault = match files(name, &SYSTEMD_DIRECTORIES.map(Path::new)) {
        Err(fault) => fault,
        Ok(_) if !Path::new("/run/systemd/system").exists() => "cannot be started, because systemd is not running",
        Ok(files) => {
            check_postgresql(name, mount, checked);
            return check_settings(files, mount, checked);
        }
    };
    let message = format!("expected an installed systemd service; got {name:?}, which {fault}");
    checked.note(KEY, Err(message));
}

/// Returns the service's file and its drop-ins, in the order in which they apply.
fn files(name: &str, directories: &[&Path]) -> Result<Vec<PathBuf>, &'static str> {
    let template = name.split_once('@').map(|(stem, _)| format!("{stem}@.service"));
    let names = [Some(name), template.as_deref()].into_iter().flatten();
    let candidates =
        Vec::from_iter(names.flat_map(|name| directories.iter().map(move |directory| directory.join(name))));
    let main = match candidates
        .iter()
        .find_map(|file| Some((file, fs::metadata(file).ok()?)))
    {
        None => return Err("does not exist on this machine; `systemctl list-unit-files` shows the names"),
        Some((_, found)) if found.len() == 0 => return Err("is masked; run `systemctl unmask`"),
        Some((file, _)) => file.clone(),
    };
    let entries = candidates
        .iter()
        .rev()
        .filter_map(|file| fs::read_dir(file.with_extension("service.d")).ok())
        .flatten()
        .flatten();
    let drop_ins = BTreeMap::from_iter(entries.map(|entry| (entry.file_name(), entry.path())));
    let drop_ins = drop_ins
        .into_values()
        .filter(|file| file.extension().is_some_and(|it| it == "conf"));
    Ok(std::iter::once(main).chain(drop_ins).collect())
}

/// Debian's template for PostgreSQL is installed even if the server or the cluster that an instance names is not.
fn check_postgresql(name: &str, mount: &Path, checked: &mut Checked) {
    let instance = name
        .strip_prefix("postgresql@")
        .and_then(|it| it.strip_suffix(".service"))
        .filter(|it| !it.contains('\\'));
    let Some((version, cluster)) = instance.and_then(|it| it.split_once('-')) else {
        return;
    };
    let server = format!("/usr/lib/postgresql/{version}/bin/postgres");
    let settings = format!("/etc/postgresql/{version}/{cluster}/postgresql.conf");
    for (what, file) in [("the PostgreSQL server", server), ("PostgreSQL's settings", settings)] {
        checked.note(KEY, regular_file(what, Path::new(&file), &checked.replicated(mount)));
    }
}

/// Checks the programs, environment files, user and group of a service. Only plain values are checked. A value with a
/// specifier, a quote or a prefix such as `-` is left to systemd.
fn check_settings(files: Vec<PathBuf>, mount: &Path, checked: &mut Checked) {
    let text = Vec::from_iter(files.iter().filter_map(|file| fs::read_to_string(file).ok()))
        .join("\n")
        .replace("\\\n", " ");
    checked.programs.extend(files);
    let values = |wanted: &str| {
        let all = text.lines().rev().filter_map(assignments::split);
        let values = all.filter(|(key, _)| *key == wanted).map(|(_, value)| value);
        // An empty value resets the list, so the assignments are read from the last one back to an empty one.
        Vec::from_iter(values.take_while(|value| !value.is_empty()))
    };
    let has_own_view = [
        "RootDirectory",
        "RootImage",
        "BindPaths",
        "BindReadOnlyPaths",
        "DynamicUser",
    ];
    if has_own_view.iter().any(|key| !values(key).is_empty()) {
        return;
    }
    let is_plain = |word: &&str| !word.contains(['%', '$', '"', '\'', '\\', '*', '?', '[']);
    // Files in /run may be created only when the service starts.
    let is_fixed_path = |word: &&str| is_plain(word) && word.starts_with('/') && !word.starts_with("/run/");
    let earlier = checked.programs.len();
    for line in [values("ExecStartPre"), values("ExecStart")].concat() {
        let words = line.split_whitespace().take(2).take_while(is_fixed_path);
        checked.command(KEY, &Vec::from_iter(words.map(str::to_owned)), mount);
    }
    for file in values("EnvironmentFile").into_iter().filter(is_fixed_path) {
        checked.environment_files.push(file.into());
        let what = "the service's environment file";
        if let Err(message) = regular_file(what, Path::new(file), &checked.replicated(mount)) {
            checked.faults.push(Fault {
                key: KEY,
                message,
                quotes_arguments: false,
                awaits_copy: Path::new(file).symlink_metadata().is_err(),
            });
        }
    }
    if values("User").first().is_some_and(|user| !["root", "0"].contains(user)) {
        checked.unprivileged = [&checked.programs[earlier..], &checked.environment_files].concat();
    }
    for (key, kind, account) in [("User", "user", Account::User), ("Group", "group", Account::Group)] {
        if let Some(name) = values(key).first().copied().filter(is_plain)
            && name.parse::<u32>().is_err()
            && matches!(account.id(name), Ok(None))
        {
            let message = format!("expected the service's {kind}; got {name:?}, which does not exist on this machine");
            checked.note(KEY, Err(message));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_instance_of_postgresql_needs_its_server_and_its_settings() {
        let mut checked = Checked::default();
        check_postgresql("pbx@7-main.service", Path::new("/mnt"), &mut checked);
        check_postgresql("postgresql@7-main.service", Path::new("/mnt"), &mut checked);
        let missing = checked.faults.iter().map(|it| it.message.split('"').nth(1).unwrap());
        assert_eq!(
            Vec::from_iter(missing),
            [
                "/usr/lib/postgresql/7/bin/postgres",
                "/etc/postgresql/7/main/postgresql.conf"
            ]
        );
    }

    #[test]
    fn a_service_needs_its_program_and_user_unless_a_drop_in_replaces_them() {
        let [etc, lib] = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let faults = || {
            let mut checked = Checked::default();
            check_settings(
                files("pbx@a.service", &[etc.path(), lib.path()])?,
                Path::new("/mnt"),
                &mut checked,
            );
            Ok::<_, &str>(Vec::from_iter(
                checked
                    .faults
                    .iter()
                    .map(|fault| fault.message.split('"').nth(1).unwrap().to_owned()),
            ))
        };
        assert!(faults().unwrap_err().contains("does not exist"));
        let service = "[Service]\nExecStartPre=-/none/optional\nExecStartPre=/none/%i\nExecStart=/bin/sh \\\n /none/pbx\n\
                       #ExecStart=/none/old\nEnvironmentFile=/mnt/env\nEnvironmentFile=/none/env\nUser=no-such-user";
        fs::write(lib.path().join("pbx@.service"), service).unwrap();
        assert_eq!(faults().unwrap(), ["/none/pbx", "/none/env", "no-such-user"]);
        fs::create_dir(etc.path().join("pbx@a.service.d")).unwrap();
        fs::write(
            etc.path().join("pbx@a.service.d/a.conf"),
            "ExecStart=\nExecStart=/bin/true\nUser=root",
        )
        .unwrap();
        assert_eq!(faults().unwrap(), ["/none/env"]);
        std::os::unix::fs::symlink("/dev/null", etc.path().join("pbx@a.service")).unwrap();
        assert!(faults().unwrap_err().contains("masked"));
    }
}
