//! Follows a path through its symbolic links, one at a time.

use std::fs;
use std::path::{Component, Path, PathBuf};

/// The kernel's limit on symbolic links in one path.
const LINKS_MAX: usize = 40;

/// A symbolic link on the way to a file, or the file itself.
#[derive(Debug, PartialEq, Eq)]
pub struct Step {
    /// Its path, in which no directory is a link.
    pub entry: PathBuf,
    /// The path of the file by way of `entry`. It is longer than `entry` if that is a link to a directory.
    pub whole: PathBuf,
}

/// Returns each link on the way, followed by the file. It reads nothing in the `opaque` directories, so the way ends at
/// the first of them that it enters.
pub fn trace(path: &Path, opaque: &[PathBuf]) -> Vec<Step> {
    let mut steps = Vec::new();
    let mut reached = PathBuf::new();
    let mut rest = path.to_owned();
    while steps.len() < LINKS_MAX && !opaque.contains(&reached) {
        let mut parts = rest.components();
        match parts.next() {
            None => break,
            Some(Component::ParentDir) => drop(reached.pop()),
            Some(part) => reached.push(part),
        }
        rest = parts.as_path().to_owned();
        if !opaque.contains(&reached)
            && let Ok(target) = fs::read_link(&reached)
        {
            steps.push(step(&reached, &rest));
            reached.pop();
            rest = target.join(&rest);
        }
    }
    steps.push(step(&reached, &rest));
    steps
}

fn step(entry: &Path, rest: &Path) -> Step {
    Step {
        entry: entry.components().collect(),
        whole: entry.components().chain(rest.components()).collect(),
    }
}

/// Returns true if the path itself is a symbolic link, and leads into one of these directories. It reads nothing there.
pub fn leads_into(path: &Path, directories: &[PathBuf]) -> bool {
    let steps = trace(path, directories);
    let is_link = steps[..steps.len() - 1].iter().any(|step| step.entry == step.whole);
    is_link && steps.last().is_some_and(|step| directories.contains(&step.entry))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn each_link_is_listed_until_the_way_enters_an_opaque_directory() {
        let top = tempfile::tempdir().unwrap();
        let path = |name: &str| top.path().canonicalize().unwrap().join(name);
        fs::create_dir_all(path("acme/live")).unwrap();
        symlink("../key2.pem", path("acme/live/key.pem")).unwrap();
        symlink(path("acme/live"), path("keys")).unwrap();
        symlink("keys/key.pem", path("pbx.key")).unwrap();
        symlink("loop", path("loop")).unwrap();

        let steps = trace(&path("pbx.key"), &[]);
        let entries: Vec<PathBuf> = steps.iter().map(|step| step.entry.clone()).collect();
        assert_eq!(
            entries,
            ["pbx.key", "keys", "acme/live/key.pem", "acme/key2.pem"].map(path)
        );
        assert_eq!(steps[1].whole, path("keys/key.pem"));
        assert_eq!(trace(&path("loop"), &[]).len(), LINKS_MAX + 1);

        let leads_in = |name| leads_into(&path(name), &[path("acme")]);
        assert_eq!(["pbx.key", "keys"].map(leads_in), [true; 2]);
        assert_eq!(["keys/key.pem", "acme/live/key.pem", "loop"].map(leads_in), [false; 3]);
    }
}
