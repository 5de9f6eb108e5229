//! Takes a lab down. This removes everything that the lab created and nothing else, whatever state the lab was left in.

use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};

use anyhow::{Context, Result, bail};
use parking_lot::Mutex;
use rustix::process::Signal;

use super::cgroups::Cgroups;
use super::configure::NodeFiles;
use super::names::{LabId, NODES};
use super::netns::Netns;
use super::state::{FILE, LOCK, Phase, State};
use super::{is_temporary, mounts, net};
use crate::clock::{Deadline, pause};
use crate::process::collect;

/// The directories that a lab creates inside its own directory.
pub const OWN_DIRECTORIES: [&str; 4] = ["n1", "n2", "n3", "conf"];
const LIMIT: Duration = Duration::from_secs(30);

/// Removes processes, mounts, namespaces and files, in that order, because each keeps the next in use. With `keep`, the
/// files remain. If the state file is gone, the directory's path is enough to find the rest. Files are removed only if
/// the state file or the lab's network namespaces show that a lab created them.
pub fn take_down(dir: &Path, keep: bool) -> Result<()> {
    // The signal handler may call this while the lab's owner is already in it. Two concurrent calls would each remove
    // things that the other needs.
    static ONE: Mutex<()> = Mutex::new(());
    let _one = ONE.lock();
    let dir = match dir.canonicalize() {
        Ok(dir) => dir,
        // The directory was removed manually. The lab's namespaces and processes may still exist.
        Err(_) => std::path::absolute(dir).context("resolving the lab's directory")?,
    };
    let (id, state) = (LabId::of(&dir), State::load(&dir));
    let nothing_noted = state.as_ref().is_ok_and(Option::is_none);
    let namespaces: Vec<Netns> = id
        .namespaces()
        .into_iter()
        .map(Netns::named)
        .filter(Netns::exists)
        .collect();
    if nothing_noted && namespaces.is_empty() {
        bail!("there is no lab at {}", dir.display());
    }
    let cgroups = Cgroups::of(&dir);
    // Kill all daemons first, so that no node takes over from one that is being taken down, and no process keeps
    // waiting for a mount.
    for daemon in state.iter().flatten().flat_map(|state| &state.daemons) {
        daemon.id.signal(Signal::KILL)?;
        collect(daemon.id.pid);
    }
    mounts::remove_below(&dir, LIMIT)?;
    for namespace in &namespaces {
        namespace.kill_all(LIMIT, || mounts::abort_below(&dir))?;
    }
    // A daemon that is missing from the state file may have mounted in the meantime.
    mounts::remove_below(&dir, LIMIT)?;
    net::remove(&id).context("removing the lab's network")?;
    cgroups.remove();
    // Without a state file, nothing shows that the lab created the directory itself, so the directory is not removed.
    let state = state?.unwrap_or_else(|| State::new(&dir, PathBuf::new()));
    remove_files(&dir, state, keep)
}

fn remove_files(dir: &Path, mut state: State, keep: bool) -> Result<()> {
    // `NODE.old` is the directory of a node that was replaced by a new one.
    let replaced = NODES.map(|node| format!("{node}.old"));
    for node in NODES.into_iter().chain(replaced.iter().map(String::as_str)) {
        mounts::open_mount_point(&NodeFiles::of(dir, node).mount())?;
    }
    if keep {
        state.phase = Phase::Kept;
        state.daemons.clear();
        state.cuts.clear();
        return state.save();
    }
    // `holdfast init` first creates its directory under a temporary name, and may have been killed before the rename.
    let entries = fs::read_dir(dir)
        .into_iter()
        .flatten()
        .flatten()
        .map(|entry| entry.file_name());
    let half_made = entries
        .filter_map(|name| name.into_string().ok())
        .filter(|name| name.starts_with("conf.new-"));
    for directory in OWN_DIRECTORIES
        .map(str::to_owned)
        .into_iter()
        .chain(replaced)
        .chain(half_made)
    {
        let directory = directory.as_str();
        remove_directory(&dir.join(directory))
            .with_context(|| format!("removing {}", dir.join(directory).display()))?;
    }
    // The state file is removed last, so that `down` can be repeated until then.
    for file in [LOCK, "lab.json.new", FILE] {
        ignore_missing(fs::remove_file(dir.join(file)))
            .with_context(|| format!("removing {}", dir.join(file).display()))?;
    }
    if state.made_dir && is_temporary(dir) {
        // The other files are those of the test that made the lab.
        drop(fs::remove_dir_all(dir));
    } else if state.made_dir {
        // If somebody else has put files into the directory, this fails and the directory remains.
        drop(fs::remove_dir(dir));
    }
    Ok(())
}

/// Removes a directory tree, and retries if files are created in it meanwhile. That can happen when a lab is taken down
/// in the middle of a simulated power cut.
fn remove_directory(directory: &Path) -> io::Result<()> {
    let deadline = Deadline::after(LIMIT);
    loop {
        match fs::remove_dir_all(directory) {
            Err(error) if error.kind() == io::ErrorKind::DirectoryNotEmpty && !deadline.passed() => {
                pause(Duration::from_millis(5));
            }
            done => return ignore_missing(done),
        }
    }
}

fn ignore_missing(result: io::Result<()>) -> io::Result<()> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        other => other,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_directory_goes_although_files_come_into_it_for_a_while() {
        let dir = tempfile::tempdir().unwrap();
        let directory = dir.path().join("n3");
        fs::create_dir(&directory).unwrap();
        let (into, until) = (directory.clone(), Deadline::after(Duration::from_millis(300)));
        let writer = std::thread::spawn(move || {
            let mut number = 0;
            while !until.passed() && fs::write(into.join(number.to_string()), "").is_ok() {
                number += 1;
            }
        });
        pause(Duration::from_millis(50));
        remove_directory(&directory).unwrap();
        writer.join().unwrap();
        assert!(!directory.exists());
    }
}
