//! Finds what root needs to reach a backup repository by SFTP, so that a replacement node gets it when it joins.

use std::path::{Path, PathBuf};

use holdfast_config::text;
use holdfast_proto::control::SharedFile;

use crate::{SETTINGS_FILE, output};

const HOME: &str = "/root";

/// Returns the argument with which restic has ssh reach this repository, or `None` if that is not one of SFTP.
fn destination(repository: &str) -> Option<String> {
    let address = repository.strip_prefix("sftp:")?;
    Some(match address.strip_prefix("//") {
        Some(url) => format!("ssh://{}", url.split('/').next()?),
        None => address.split(':').next()?.to_owned(),
    })
}

fn private(path: &Path, contents: String) -> SharedFile {
    SharedFile {
        path: path.to_string_lossy().into_owned(),
        mode: 0o600,
        contents: contents.into(),
    }
}

/// Returns root's SSH settings, the keys that it offers to the repository's server, and that server's host key. The
/// list is empty for another kind of repository, and without ssh.
pub fn files(config_file: &Path) -> Vec<SharedFile> {
    let settings = text::read(&config_file.with_file_name(SETTINGS_FILE)).unwrap_or_default();
    let mut lines = settings.lines().rev();
    let repository = lines.find_map(|line| line.trim().strip_prefix("RESTIC_REPOSITORY="));
    // With -G, ssh only prints its settings for that server.
    repository
        .and_then(|value| destination(value.trim_matches(['"', '\''])))
        .and_then(|server| output(&["ssh", "-G", "--", &server]).ok())
        .map_or_else(Vec::new, |options| named_by(&options, HOME.as_ref()))
}

fn named_by(options: &str, home: &Path) -> Vec<SharedFile> {
    let values = |name: &'static str| {
        let all = options.lines().filter_map(|line| line.split_once(' '));
        all.filter(move |(found, _)| *found == name).map(|(_, value)| value)
    };
    let expand = |path: &str| {
        path.strip_prefix("~/")
            .map_or(PathBuf::from(path), |rest| home.join(rest))
    };
    let paths = values("identityfile").map(expand).chain([home.join(".ssh/config")]);
    let read = |path: PathBuf| Some(private(&path, text::read(&path).ok()?));
    let mut found = Vec::from_iter(paths.filter(|path| path.is_absolute()).filter_map(read));

    let host = match (
        values("hostkeyalias").next(),
        values("hostname").next(),
        values("port").next(),
    ) {
        (Some(host), ..) | (None, Some(host), Some("22")) => host.to_owned(),
        (None, Some(host), Some(port)) => format!("[{host}]:{port}"),
        _ => return found,
    };
    let lists = Vec::from_iter(values("userknownhostsfile").flat_map(str::split_whitespace).map(expand));
    let search = |list: &PathBuf| output(&["ssh-keygen", "-F", &host, "-f", &list.to_string_lossy()]).ok();
    let keys = String::from_iter(lists.iter().filter_map(search));
    // ssh adds new hosts to the first list, which a new server may have already. By default it also reads a second.
    found.extend(
        lists
            .last()
            .filter(|_| !keys.is_empty())
            .map(|list| private(list, keys)),
    );
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_reaches_the_repository_is_taken() {
        assert_eq!(destination("sftp:backup@nas:/srv/pbx").unwrap(), "backup@nas");
        assert_eq!(destination("sftp://nas:2222//srv/pbx").unwrap(), "ssh://nas:2222");
        assert_eq!(destination("s3:nas/pbx"), None);

        let home = tempfile::tempdir().unwrap();
        std::fs::create_dir(home.path().join(".ssh")).unwrap();
        for name in ["backup", "other"] {
            std::fs::write(home.path().join(".ssh").join(name), name).unwrap();
        }
        let found = named_by("identityfile ~/.ssh/absent\nidentityfile ~/.ssh/backup\n", home.path());
        assert_eq!(found, [private(&home.path().join(".ssh/backup"), "backup".into())]);
    }
}
