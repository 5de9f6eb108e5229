//! Finds the directories of a MariaDB, MySQL or PostgreSQL service, from its own settings and its running server.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use holdfast_cluster::server::local_directories::list;
use holdfast_cluster::server::{output, services};
use holdfast_config::{Config, assignments};
use holdfast_system::directories::entries;
use holdfast_system::escape;
use holdfast_system::processes::Process;
use holdfast_system::systemctl::properties;

use crate::paths::replicated_directories;

pub(crate) const MYSQL_DATA: &str = "/var/lib/mysql";
const MYSQL_SETTINGS: [&str; 3] = ["/etc/my.cnf", "/etc/my.cnf.d", "/etc/mysql"];
/// The options that name a directory without which the database is incomplete.
const MYSQL_DIRECTORIES: [&str; 6] = [
    "datadir",
    "aria_log_dir_path",
    "innodb_data_home_dir",
    "innodb_doublewrite_dir",
    "innodb_log_group_home_dir",
    "innodb_undo_directory",
];
/// The options that name a file, whose directory the database needs too. The recovery after a crash needs the binary
/// log.
const MYSQL_FILES: [&str; 2] = ["log_bin", "log_bin_index"];

#[derive(Default)]
pub struct Database {
    /// The data directory comes first.
    pub directories: Vec<PathBuf>,
    /// The files of settings that move `directories` away from their defaults. A standby without them would open
    /// another database.
    pub settings: Vec<PathBuf>,
}

/// Examines a systemd service. The result is empty unless it is MariaDB, MySQL or PostgreSQL.
pub fn of_service(service: &str) -> Database {
    let id = properties(service, "MainPID").unwrap_or_default().concat();
    let server = Process::with_id(id.parse::<u32>().unwrap_or(0));
    let name = service.trim_end_matches(".service");
    let (stem, instance) = name.split_once('@').unwrap_or((name, ""));
    let mut found = match (stem, server.program().as_str()) {
        ("mariadb" | "mysql" | "mysqld", _) | (_, "mariadbd" | "mysqld") => mysql(&server, instance),
        ("postgresql", _) | (_, "postgres") => postgresql(&server, instance),
        _ => Database::default(),
    };
    found.directories.retain(|it| it.is_dir());
    found
}

/// Describes each directory that a critical database would use on this node, and that is not replicated.
pub fn unreplicated(config: &Config) -> Vec<String> {
    let resolve = |path: &Path| path.canonicalize().unwrap_or_else(|_| path.to_owned());
    let shared = replicated_directories(config);
    let is_replicated = |path: &Path| {
        shared
            .iter()
            .any(|it| path.starts_with(it) || resolve(path).starts_with(resolve(it)))
    };
    let mut found = Vec::new();
    for unit in config.own_units().iter().filter(|it| it.critical) {
        for service in services::of(std::slice::from_ref(unit)) {
            let local = of_service(service)
                .directories
                .into_iter()
                .filter(|it| !is_replicated(it) && !unit.accepts_local(it));
            found.extend(local.map(|it| {
                format!(
                    "the settings of {service} name {}, which is not replicated",
                    escape::path(it)
                )
            }));
        }
    }
    found
}

/// Returns true if a line of these settings has the address outside its comment.
pub(crate) fn names_address(settings: &str, address: std::net::IpAddr) -> bool {
    let lines = settings.lines().filter_map(|line| line.split(['#', ';']).next());
    let mut words = lines.flat_map(|line| line.split([' ', '\t', '=', ',', '"', '\'']));
    words.any(|word| word.parse() == Ok(address))
}

/// Returns the data directory. A running database server has it as its working directory, which takes precedence over a
/// setting that was changed since its start.
fn data_directory(server: &Process, configured: Option<PathBuf>) -> Option<PathBuf> {
    let is_server = ["mariadbd", "mysqld", "postgres"].contains(&server.program().as_str());
    match server.0.join("cwd").read_link().ok().filter(|_| is_server) {
        Some(used) if !configured.iter().flat_map(|it| it.canonicalize()).any(|it| it == used) => Some(used),
        _ => configured,
    }
}

/// Reads `--key=value` or `key = value`, if it is one of the options above.
fn mysql_option(line: &str) -> Option<(String, PathBuf)> {
    let (key, value) = assignments::split(line)?;
    let key = key.trim_start_matches("--").replace('-', "_").replace("loose_", "");
    let value = Path::new(assignments::unquote(value));
    let directory = match key.as_str() {
        key if MYSQL_DIRECTORIES.contains(&key) => value,
        key if MYSQL_FILES.contains(&key) => value.parent()?,
        _ => return None,
    };
    Some((key, directory.components().collect()))
}

/// Examines MariaDB or MySQL. `instance` is the part of the service's name after `@`, or is empty.
fn mysql(server: &Process, instance: &str) -> Database {
    let (arguments, suffix) = (server.text("cmdline"), format!("--defaults-group-suffix=.{instance}"));
    let mut print = vec!["my_print_defaults"];
    print.extend(
        arguments
            .split('\0')
            .filter(|it| it.starts_with("--defaults-") || *it == "--no-defaults"),
    );
    print.extend((print.len() == 1 && !instance.is_empty()).then_some(suffix.as_str()));
    // Only MariaDB's program knows which groups its server reads.
    let groups: [&[&str]; 2] = [&["--mysqld"], &["mysqld", "server"]];
    let printed = groups
        .iter()
        .find_map(|it| output(&[&print, *it].concat()).ok())
        .unwrap_or_default();
    // The server's command line comes last, so that it overrides the files.
    let mut options = BTreeMap::from_iter(printed.lines().chain(arguments.split('\0')).filter_map(mysql_option));
    let data = data_directory(server, Some(options.remove("datadir").unwrap_or(MYSQL_DATA.into()))).unwrap_or_default();
    let resolve = |path: PathBuf| {
        if path.is_absolute() {
            Some(path)
        } else {
            data.join(path).canonicalize().ok()
        }
    };
    let is_outside =
        |path: &PathBuf| !path.starts_with(&data) && !data.canonicalize().is_ok_and(|it| path.starts_with(it));
    let directories = Vec::from_iter(
        [data.clone()]
            .into_iter()
            .chain(options.into_values().filter_map(resolve).filter(is_outside)),
    );
    let names_one = |file: &PathBuf| {
        let text = String::from_utf8_lossy(&std::fs::read(file).unwrap_or_default()).into_owned();
        let mut options = text.lines().filter_map(|line| mysql_option(line.split('#').next()?));
        options.any(|(_, path)| path != Path::new(MYSQL_DATA) && directories.contains(&path))
    };
    let files = list(&MYSQL_SETTINGS.map(PathBuf::from))
        .into_iter()
        .map(|it| PathBuf::from(it.path));
    let files = files.filter(|it| !it.is_symlink() && it.extension().is_some_and(|it| it == "cnf"));
    Database {
        settings: files.filter(names_one).collect(),
        directories,
    }
}

/// Examines PostgreSQL. `instance` is the part of the service's name after `@`, which on Debian is `VERSION-CLUSTER`.
fn postgresql(server: &Process, instance: &str) -> Database {
    let (version, cluster) = instance.split_once('-').unwrap_or_default();
    let shown = output(&["pg_conftool", "--short", version, cluster, "show", "data_directory"]).ok();
    let Some(data) = data_directory(server, shown.map(|it| it.trim().into())) else {
        return Database::default();
    };
    // Tablespaces and the write-ahead log may lie outside the data directory, behind symbolic links.
    let links = entries(&data.join("pg_tblspc")).chain([data.join("pg_wal")]);
    let targets = links.filter(|it| it.is_symlink()).flat_map(|it| it.canonicalize());
    let settings = PathBuf::from(format!("/etc/postgresql/{version}/{cluster}/postgresql.conf"));
    let is_moved = data != Path::new("/var/lib/postgresql").join(version).join(cluster);
    Database {
        settings: Vec::from_iter((is_moved && settings.is_file()).then_some(settings)),
        directories: [data].into_iter().chain(targets).collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_counts_only_as_a_whole_word_outside_comments() {
        let lines = [
            "bind-address=10.0.0.1",
            "listen_addresses = 'localhost,10.0.0.1'",
            "a = 10.0.0.11 # 10.0.0.1",
        ];
        assert_eq!(
            lines.map(|it| names_address(it, [10, 0, 0, 1].into())),
            [true, true, false]
        );
    }

    #[test]
    fn options_are_read_in_each_spelling() {
        for line in [
            "--datadir=/my data/",
            "datadir = \"/my data\"",
            "--loose-innodb-undo-directory=/my data",
            "log-bin=/my data/bin",
        ] {
            assert_eq!(mysql_option(line).unwrap().1.as_os_str(), "/my data", "{line}");
        }
        assert_eq!(
            ["--log-bin", "--tmpdir=/tmp", "; datadir = /old"].map(mysql_option),
            [None, None, None]
        );
    }
}
