//! Compares the accounts and container images on the PBX's server with those on the nodes that may take over from it.

use std::collections::{BTreeSet, VecDeque};
use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;
use std::{fs, io};

use anyhow::{Context as _, Result};
use holdfast_cluster::server::output;
use holdfast_config::{Compose, Unit, UnitControl};
use holdfast_health::status::requirements::differing_account;
use holdfast_proto::control::Account;
use holdfast_proto::setup::Image;
use holdfast_system::docker::ImageContent;
use holdfast_system::{accounts, escape};

/// The limit on entries that are examined. The tree may have millions of files, so only its top is sampled, breadth
/// first.
const ENTRIES_MAX: usize = 5000;
/// The most entries that are sampled from one directory.
const PER_DIRECTORY: usize = 100;
/// Accounts from this id on belong to people, whose files the PBX does not own.
const FIRST_PERSON: u32 = 1000;

/// Returns the owners of the directories, and the system accounts that own something in them. Root and ids without a
/// name are left out.
pub(crate) fn owners(directories: &[PathBuf]) -> Result<Vec<Account>> {
    let (mut ids, mut left) = (BTreeSet::new(), ENTRIES_MAX);
    let mut pending = VecDeque::from_iter(directories.iter().map(|it| it.join(".")));
    while let Some(path) = pending.pop_front() {
        let is_top = directories.contains(&path);
        let mut visit = || -> io::Result<()> {
            let meta = fs::symlink_metadata(&path)?;
            // The flag is true for the id of a group.
            let owners = [(meta.uid(), false), (meta.gid(), true)];
            ids.extend(
                owners
                    .into_iter()
                    .filter(|(id, _)| *id != 0 && (is_top || *id < FIRST_PERSON)),
            );
            // This is only a sample, so it need not report what is too deep.
            if meta.is_dir() && !holdfast_system::safe_path::is_too_deep(&path) {
                for entry in fs::read_dir(&path)?.take(left.min(PER_DIRECTORY)) {
                    pending.push_back(entry?.path());
                    left -= 1;
                }
            }
            Ok(())
        };
        match visit() {
            // The PBX is running, so files may disappear during the walk.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            visited => visited.with_context(|| format!("reading {}", escape::path(&path)))?,
        }
    }
    let mut named = Vec::new();
    for (id, group) in ids {
        let name = accounts::Account::of(group).name(id);
        let name = name.with_context(|| format!("looking up the id {id}"))?;
        named.extend(name.map(|name| Account { group, id, name }));
    }
    Ok(named)
}

/// Describes what is wrong with this machine's account of the same name, if anything. A missing account counts as wrong
/// only if a critical unit runs outside a container, because a container has its own users.
pub(crate) fn compare_account(account: &Account, units: &[Unit], source: &str) -> Option<String> {
    let is_needed = |unit: &Unit| unit.critical && !matches!(unit.control, UnitControl::Compose(_));
    match accounts::Account::of(account.group).id(&account.name) {
        Ok(None) if !units.iter().any(is_needed) => None,
        Ok(here) => differing_account(account, here, source)
            .map(|problem| format!("{}. {}", problem.summary, problem.advice.trim_end_matches('.'))),
        Err(error) => Some(format!("cannot look up the account {}: {error}", account.name)),
    }
}

/// Returns a command line that runs `program` against the Docker engine of this compose project.
pub(crate) fn with_engine(compose: &Compose, program: &[&str]) -> Vec<String> {
    let socket = compose.docker_socket.iter();
    let prefix = socket.flat_map(|socket| ["env".to_owned(), format!("DOCKER_HOST=unix://{}", socket.display())]);
    prefix.chain(program.iter().map(|word| (*word).to_owned())).collect()
}

fn inspect(compose: &Compose, image: &str) -> Result<ImageContent> {
    let words = ["docker", "image", "inspect", "--format={{json .}}", "--", image];
    ImageContent::parse(&output(&with_engine(compose, &words))?).context("reading Docker's answer")
}

/// Describes an image on this server, so that another node can compare its own.
pub(crate) fn describe_image(unit: &str, compose: &Compose, name: &str) -> Result<Image> {
    let content = inspect(compose, name)?;
    Ok(Image {
        unit: unit.to_owned(),
        name: name.to_owned(),
        layers: format!("{:?}", content.layers).replace(' ', ""),
        content: content.digest(),
    })
}

/// Returns what is wrong with this machine's image of the same name.
pub(crate) fn compare_image(image: &Image, units: &[Unit], source: &str) -> Option<String> {
    let UnitControl::Compose(compose) = &units.iter().find(|unit| unit.name == image.unit)?.control else {
        return None;
    };
    let name = &image.name;
    let problem = match describe_image(&image.unit, compose, name) {
        Ok(own) if own == *image => return None,
        Ok(_) => format!("its image {name} differs from that of {source}"),
        Err(error) => format!("it lacks the image {name} ({error:#})"),
    };
    Some(format!(
        "{problem}. Copy it with `docker save {name}` on {source} and `docker load` here"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn without_a_critical_unit_an_account_may_be_missing_but_may_not_differ() {
        let compare = |name: &str| {
            let (group, id, name) = (false, 901, name.to_owned());
            compare_account(&Account { group, id, name }, &[], "n1")
        };
        assert_eq!(compare("no-such-account"), None);
        assert!(compare("root").is_some_and(|problem| problem.contains("has uid 0 here")));
    }
}
