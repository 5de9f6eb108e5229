//! Finds what the running PBX reads and writes outside the directories that a migration replicates. A failover would leave those
//! files behind on this server.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use holdfast_config::used_files::Scope;
use holdfast_config::{Config, UnitControl};
use holdfast_system::processes::{Process, Use, examples};
use holdfast_system::{escape, mounts};

use super::old_pbx::OldPbx;
use super::users::{self, User};
use crate::server::preflight::compose;

/// This many paths fit into one request.
const READ_MAX: usize = 3000;

/// Returns the local files that the PBX has open for reading or has mapped, apart from those in its containers.
pub(crate) fn read_files(old: &OldPbx, future: &Config) -> Vec<Vec<u8>> {
    let host = mounts::own().unwrap_or_default();
    let scope = Scope::new(future, &future.units);
    let mut read = BTreeSet::new();
    let mut written = BTreeSet::new();
    let of_pbx = Process::all().map(User::new).filter(|user| old.includes(user));
    for user in of_pbx.filter(|user| user.groups.container().is_none()) {
        read.extend(user.process.mapped_files());
        for (file, usage) in user.process.local_files(&host) {
            let files = if usage == Use::Read { &mut read } else { &mut written };
            files.insert(file);
        }
    }
    let files = read
        .difference(&written)
        .filter(|file| scope.contains(file))
        .take(READ_MAX);
    files.map(|file| file.as_os_str().as_encoded_bytes().to_vec()).collect()
}

/// Returns the lines of a warning that gives examples of such files, or no lines if there are none. `future` is the
/// configuration after the migration. Units that are not critical are ignored.
pub(crate) fn warning(old: &OldPbx, future: &Config, directories: &[PathBuf]) -> Vec<String> {
    let is_optional = |user: &User| {
        let mut optional = future.units.iter().filter(|unit| !unit.critical);
        optional
            .any(|candidate| matches!(&candidate.control, UnitControl::Systemd { unit } if user.groups.contains(unit)))
    };
    // If the operator has given `--stop`, the PBX's services are unknown, so any process that uses the data counts as a
    // part of the PBX.
    let users_of_data = directories
        .iter()
        .flat_map(|directory| users::of(directory).unwrap_or_default());
    let all = Process::all()
        .map(User::new)
        .filter(|user| old.includes(user))
        .chain(users_of_data);
    let host = mounts::own().unwrap_or_default();
    let replicated: Vec<_> = directories
        .iter()
        .flat_map(|directory| directory.canonicalize())
        .collect();
    let is_left_behind = |file: &Path| {
        !replicated.iter().any(|directory| file.starts_with(directory))
            && !future.units.iter().any(|unit| unit.accepts_local(file))
    };
    let mut lines = BTreeSet::new();
    for user in all.filter(|user| !is_optional(user)) {
        let open = user.process.local_files(&host).into_iter();
        let written = open.filter(|(file, usage)| *usage == Use::Data && is_left_behind(file));
        let files = BTreeSet::from_iter(written.map(|(file, _)| file));
        let place = user.groups.container().map_or("", |_| ", inside its container");
        let line = |file| escape::printable(&format!("  {} ({}{place})", escape::path(file), user.program));
        lines.extend(examples(&files).into_iter().map(line));
    }
    for unit in future.units.iter().filter(|unit| unit.critical) {
        let volumes = compose::remarks(future, unit).unwrap_or_default().local_data;
        lines.extend(
            volumes
                .iter()
                .map(|volume| format!("  {} (a volume of unit {})", escape::printable(volume), unit.name)),
        );
    }
    let heading = "WARNING: the PBX also writes to files such as these, which a failover would leave behind. Name their \
                   directories on the command line, or accept them later with the unit's `local_data`:";
    if lines.is_empty() {
        return Vec::new();
    }
    std::iter::once(heading.to_owned()).chain(lines).collect()
}
