//! Finds what root runs or reads as configuration, and another user could replace. That user could become root.

use std::collections::BTreeSet;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Component, Path, PathBuf};
use std::sync::mpsc;
use std::time::Duration;

use holdfast_cluster::server::{SETTINGS_FILE, files};
use holdfast_config::preflight::{self, Checked};
use holdfast_config::{Config, Review, UnitControl};
use holdfast_health::status::words;
use holdfast_system::accounts::Account;
use holdfast_system::escape;

pub(crate) const ADVICE: &str =
    "Give that path to root with `chown root` and `chmod go-w`, or move the file elsewhere.";
/// Some files may be on the mount, which can hang.
const ANSWER_WITHIN: Duration = Duration::from_secs(3);
const LINKS_MAX: usize = 40;
const STICKY: u32 = 0o1000;

/// Returns a sentence for each file or directory through which another user could do that.
pub(crate) fn find(review: &Review) -> Vec<String> {
    let Some(config) = review.draft().cloned() else {
        return Vec::new();
    };
    let (alert, (sender, found)) = (review.monitoring().alerts.command.clone(), mpsc::channel());
    std::thread::spawn(move || {
        for file in trusted_files(&config, &alert.unwrap_or_default()) {
            let _ = weak_point(&file).map(|why| sender.send((why, escape::path(&file))));
        }
    });
    let mut found = Vec::from_iter(std::iter::from_fn(|| found.recv_timeout(ANSWER_WITHIN).ok()));
    found.sort();
    let sentence = |group: &[(String, String)]| {
        let names = words::list(&Vec::from_iter(group.iter().map(|(_, name)| name)));
        format!("Root runs or reads {names}, but {}.", group[0].0)
    };
    found.chunk_by(|one, other| one.0 == other.0).map(sentence).collect()
}

fn trusted_files(config: &Config, alert: &[String]) -> BTreeSet<PathBuf> {
    let (mount, tls, backup) = (
        &config.mount.path,
        &config.tls,
        config.file.with_file_name(SETTINGS_FILE),
    );
    let mut all = BTreeSet::from([&config.file, &tls.ca, &tls.cert, &tls.key, &backup].map(PathBuf::clone));
    all.extend(files::named_by_backup(
        &std::fs::read_to_string(&backup).unwrap_or_default(),
    ));
    all.extend(
        config
            .recordings
            .archive
            .iter()
            .flat_map(|it| it.credentials_file.iter().chain(&it.ca))
            .cloned(),
    );
    let mut others = config
        .vip
        .as_ref()
        .map_or_else(Checked::default, |vip| preflight::vip(vip, mount));
    others.command("command", alert, mount);
    all.extend(others.trusted_files().cloned());
    for unit in config.own_units() {
        all.extend(preflight::unit(unit, &config.units, mount).trusted_files().cloned());
        if let UnitControl::Compose(compose) = &unit.control {
            all.extend(compose.files().into_iter().chain([compose.directory().join(".env")]));
        }
    }
    all
}

/// Follows the path as the kernel does, and describes the first part that another user can change.
fn weak_point(file: &Path) -> Option<String> {
    let (mut reached, mut links) = (PathBuf::new(), 0);
    let mut rest = std::path::absolute(file).ok().filter(|it| it.exists())?;
    while links <= LINKS_MAX {
        let mut parts = rest.components();
        match parts.next()? {
            Component::ParentDir => drop(reached.pop()),
            part => reached.push(part),
        }
        rest = parts.as_path().to_owned();
        let (found, name) = (reached.symlink_metadata().ok()?, escape::path(&reached));
        let account = |kind: Account, id| kind.name(id).ok().flatten().unwrap_or_else(|| id.to_string());
        if found.uid() != 0 {
            return Some(format!("the user {} owns {name}", account(Account::User, found.uid())));
        } else if found.is_symlink() {
            (rest, links) = (reached.read_link().ok()?.join(&rest), links + 1);
            reached.pop();
        } else if found.is_file() || (found.is_dir() && found.mode() & STICKY == 0) {
            if found.mode() & 0o002 != 0 {
                return Some(format!("every user can write to {name}"));
            } else if found.mode() & 0o020 != 0 && found.gid() != 0 {
                return Some(format!(
                    "the group {} can write to {name}",
                    account(Account::Group, found.gid())
                ));
            } else if found.mode() & 0o020 != 0
                && rustix::fs::getxattr(&reached, holdfast_cluster::server::file_copy::ACL, &mut [0; 0]).is_ok()
            {
                return Some(format!("an ACL lets others write to {name}"));
            }
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::{PermissionsExt as _, chown, symlink};

    use super::*;

    #[test]
    fn the_file_each_directory_and_each_link_on_the_way_count() {
        let top = tempfile::tempdir().unwrap();
        let path = |name: &str| top.path().join(name);
        fs::create_dir(path("pbx")).unwrap();
        fs::write(path("pbx/check"), "").unwrap();
        symlink("pbx/../pbx/check", path("link")).unwrap();
        assert_eq!(weak_point(&path("link")), None);
        fs::set_permissions(path("pbx/check"), fs::Permissions::from_mode(0o666)).unwrap();
        assert_eq!(
            weak_point(&path("link")),
            Some(format!("every user can write to {}", path("pbx/check").display()))
        );
        chown(path("pbx"), Some(60104), None).unwrap();
        assert_eq!(
            weak_point(&path("link")),
            Some(format!("the user 60104 owns {}", path("pbx").display()))
        );
    }
}
