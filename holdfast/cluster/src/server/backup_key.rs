//! Finds what root needs to reach a backup repository by SFTP, so that a replacement node gets it when it joins.

use std::path::{Path, PathBuf};

use holdfast_config::{assignments, text};
use holdfast_proto::control::SharedFile;
use holdfast_system::directories::entries;

use crate::server::files::file;
use crate::server::{SETTINGS_FILE, output};

const HOME: &str = "/root";
/// A file of the cluster gets this suffix on a server that has its own file of that name.
const UNUSED: &str = ".holdfast-unused";

/// Returns the argument with which restic has ssh reach this repository, or `None` if that is not one of SFTP.
fn destination(repository: &str) -> Option<String> {
    let address = repository.strip_prefix("sftp:")?;
    Some(match address.strip_prefix("//") {
        Some(url) => format!("ssh://{}", url.split('/').next()?),
        None => address.split(':').next()?.to_owned(),
    })
}

/// Returns root's SSH settings, the keys that it offers to the repository's server, and that server's host key. The
/// list is empty for another kind of repository, and without ssh.
pub fn files(config_file: &Path) -> Vec<SharedFile> {
    let settings = text::read(&config_file.with_file_name(SETTINGS_FILE)).unwrap_or_default();
    // With -G, ssh only prints its settings for that server.
    repository(&settings)
        .and_then(|repository| destination(&repository))
        .and_then(|server| output(&["ssh", "-G", "--", &server]).ok())
        .map_or_else(Vec::new, |options| named_by(&options, HOME.as_ref()))
}

/// Gives a file of the cluster another name, and returns true, if this server has its own version. That version is not
/// replaced, because root may need it for other hosts.
pub fn yield_to_own(file: &mut SharedFile) -> bool {
    let differs =
        file.path.contains("/.ssh/") && text::read_bytes(file.path.as_ref()).is_ok_and(|own| file.contents != own);
    if differs {
        file.path += UNUSED;
    }
    differs
}

/// Returns the files that `yield_to_own` has renamed. Status reports them until the operator puts them in place, or
/// until `holdfast backup setup` has shown that this server reaches the repository without them.
pub fn unused(config_file: &Path) -> Vec<PathBuf> {
    match config_file == Path::new(holdfast_config::defaults::CONFIG_FILE) {
        true => unused_in(HOME.as_ref()),
        false => Vec::new(),
    }
}

fn unused_in(home: &Path) -> Vec<PathBuf> {
    let mut found = Vec::from_iter(entries(&home.join(".ssh")));
    found.retain(|path| {
        let own = path.to_str().and_then(|path| path.strip_suffix(UNUSED));
        own.is_some_and(|own| Path::new(own).exists())
    });
    found.sort();
    found
}

fn repository(settings: &str) -> Option<String> {
    let value = |name| assignments::values(settings, name).last();
    let from_file = || text::read(value("RESTIC_REPOSITORY_FILE")?.as_ref()).ok();
    let repository = value("RESTIC_REPOSITORY").map(str::to_owned).or_else(from_file)?;
    Some(repository.trim().to_owned())
}

fn named_by(options: &str, home: &Path) -> Vec<SharedFile> {
    let values = |name: &'static str| {
        let all = options.lines().filter_map(|line| line.split_once(' '));
        all.filter(move |(found, _)| *found == name).map(|(_, value)| value)
    };
    let expand = |path: &str| {
        // ssh prints the path of a key with its tokens.
        let mut path = path.to_owned();
        for (token, option) in [("%h", "hostname"), ("%n", "host"), ("%p", "port"), ("%r", "user")] {
            path = path.replace(token, values(option).next().unwrap_or(token));
        }
        let in_home = path.strip_prefix("~/").or(path.strip_prefix("%d/"));
        in_home.map_or(PathBuf::from(&path), |rest| home.join(rest))
    };
    let paths = values("identityfile").map(expand).chain([home.join(".ssh/config")]);
    let read = |path: PathBuf| Some(file(&path, 0o600, text::read_bytes(&path).ok()?));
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
            .map(|list| file(list, 0o600, keys)),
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
        assert_eq!(found, [file(home.path().join(".ssh/backup"), 0o600, "backup")]);
    }

    #[test]
    fn a_key_that_does_not_replace_the_servers_own_stays_known() {
        let home = tempfile::tempdir().unwrap();
        let path = |name: &str| home.path().join(".ssh").join(name);
        std::fs::create_dir(path("")).unwrap();
        std::fs::write(path("other"), "own").unwrap();
        std::fs::write(path("same"), "cluster").unwrap();
        let mut files = ["other", "same", "new"].map(|name| file(path(name), 0o600, "cluster"));
        assert_eq!(files.each_mut().map(yield_to_own), [true, false, false]);
        crate::server::files::install(&home.path().join("holdfast"), &files).unwrap();
        assert_eq!(text::read(&path("other")).unwrap(), "own");
        let copy = path(&format!("other{UNUSED}"));
        assert_eq!(unused_in(home.path()), std::slice::from_ref(&copy));
        std::fs::rename(copy, path("other")).unwrap();
        assert!(unused_in(home.path()).is_empty());
    }

    #[test]
    fn a_new_server_gets_the_key_and_knows_the_repositorys_host() {
        let directory = tempfile::tempdir().unwrap();
        let home = directory.path();
        let ssh = home.join(".ssh");
        let script = r#"mkdir "$1"; cd "$1"
            for key in backup@nas.test other; do ssh-keygen -q -t ed25519 -N '' -f $key; done
            for host in '[nas.test]:2222' other.test; do echo "$host $(cat other.pub)"; done >known_hosts
            ssh-keygen -q -H -f known_hosts
            printf 'Host nas\nHostName nas.test\nPort 2222\nIdentityFile ~/.ssh/%%r@%%h\n' >config
            echo "UserKnownHostsFile $1/known_hosts $1/known_hosts2" >>config
            echo sftp:backup@nas:/srv/pbx >../repository"#;
        output(&["sh", "-ec", script, "sh", &ssh.to_string_lossy()]).unwrap();
        let path = |name: &str| ssh.join(name).to_string_lossy().into_owned();
        let key = text::read(&ssh.join("backup@nas.test")).unwrap();

        let settings = format!("RESTIC_REPOSITORY_FILE=\"{}/repository\"\n", home.display());
        let server = destination(&repository(&settings).unwrap()).unwrap();
        let options = output(&["ssh", "-G", "-F", &path("config"), "--", &server]).unwrap();
        let found = named_by(&options, home);
        std::fs::remove_dir_all(&ssh).unwrap();
        let written = crate::server::files::install(&home.join("holdfast"), &found).unwrap();

        assert_eq!(
            written,
            ["backup@nas.test", "config", "known_hosts2"].map(|name| ssh.join(name))
        );
        assert_eq!(text::read(&written[0]).unwrap(), key);
        // ssh refuses a key that others can read, and so does this command.
        output(&["ssh-keygen", "-y", "-f", &path("backup@nas.test")]).unwrap();
        let is_known = |host| output(&["ssh-keygen", "-F", host, "-f", &path("known_hosts2")]).is_ok();
        assert!(is_known("[nas.test]:2222") && !is_known("other.test"));
    }
}
