//! `holdfast backup get`: copies one file or directory out of a backup. It changes no existing file, so it needs neither
//! a stop of the PBX nor a procedure.

use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, ensure};
use clap::Args;
use holdfast_cluster::procedure::{Context, Flags};
use holdfast_cluster::server::local_directories::binds;
use holdfast_cluster::terminal::output::say;
use holdfast_cluster::terminal::target::Target;
use holdfast_system::escape;
use holdfast_system::safe_path::{RootedPath, unless_missing};
use rustix::fs::RenameFlags;

use crate::procedures::restore::download::Download;
use crate::restic::choice::{choose, host_and_file_system};
use crate::restore::marker::active_here;
use crate::restore::{Rules, Selection};

/// Copy one file or directory out of a backup. Calls are not affected, and nothing is overwritten
///
/// Run it on the active node. It fails if the backup does not have the path. The copy has its original owner and mode. A
/// database comes only as a whole.
#[derive(Args)]
#[command(after_help = "\
Examples:
  holdfast backup get /etc/asterisk/extensions.conf
  holdfast backup get /var/spool/asterisk/voicemail/office/101 --from 4f2a91c0 --to /var/spool/asterisk/voicemail/office")]
pub struct Get {
    /// The path at which the PBX has or had it
    path: PathBuf,
    /// An id from `holdfast backup list`, or a kept backup's name
    #[arg(long, value_name = "BACKUP", default_value = "latest")]
    from: String,
    /// The directory that gets the copy
    #[arg(long, value_name = "DIR", default_value = ".")]
    to: PathBuf,
    /// Do not ask the archive which recordings were deleted since the backup
    #[arg(long)]
    without_archive: bool,
    #[command(flatten)]
    target: Target,
}

impl Get {
    pub(super) fn run(self) -> Result<()> {
        super::ensure_root()?;
        let repository = &super::repository(&self.target)?;
        let (host, file_system) = host_and_file_system(&self.target.status()?, None);
        let may_ask = true;
        let backup = &choose(repository.complete(&host, file_system)?, &self.from, &host, may_ask)?;
        let download = Download {
            repository,
            backup,
            without_archive: self.without_archive,
            file_system,
        };
        let cx = Context::of(&self.target, Flags::default())?;
        let copy = escape::path(self.copy(&cx, &download)?);
        Ok(say(&format!("{copy} is a copy from the backup {backup}."))?)
    }

    /// Returns the path of the copy.
    fn copy(&self, cx: &Context, download: &Download<'_>) -> Result<PathBuf> {
        let path = &std::path::absolute(&self.path)?;
        let to = &std::path::absolute(&self.to)?;
        // Only the active node tells which recordings have been deleted since the backup.
        active_here(&cx.status()?)?;
        let config = cx.config()?;
        let name = escape::path(path);
        let directories = Vec::from_iter(binds(&config.units));
        // The path may lead through symbolic links, and may no longer exist.
        let resolved = holdfast_system::safe_path::resolve(path).ok();
        let relative = (resolved.iter().map(PathBuf::as_path).chain([path.as_path()]))
            .find_map(|path| in_mount(path, &config.mount.path, &directories))
            .with_context(|| format!("expected a path in a replicated directory; got {name}"))?;
        let selection =
            Selection::of_path(&config.mount.path, &relative).with_context(|| format!("cannot get {name}"))?;

        let to = RootedPath::open_root(&holdfast_system::safe_path::resolve(to)?)
            .with_context(|| format!("--to {}", escape::path(to)))?;
        let ensure_free = |copy: &RootedPath| {
            let taken = escape::path(copy.path());
            ensure!(
                copy.find()?.is_none(),
                "{taken} exists. Name another directory with --to"
            );
            Ok(())
        };
        let copy = to.join(relative.file_name().unwrap_or_default());
        ensure_free(&copy)?;

        // The download is next to its destination, so that only a complete and verified copy gets its name.
        let work = to.join(format!(".holdfast-get-{:08x}", rand::random::<u32>()));
        let fetch = || {
            let files = download.run(cx, &Rules::new(&cx.classes()?, true, selection), &to, &work)?;
            ensure!(files.join(&relative).find()?.is_some(), "it was purged or has expired");
            // An SQLite database comes with its journal.
            let parent = files.join(relative.with_file_name(""));
            let names = parent.entries()?.collect::<Result<Vec<_>, _>>()?;
            names.iter().try_for_each(|(name, _)| ensure_free(&to.join(name)))?;
            for (name, _) in &names {
                parent.join(name).rename(&to.join(name), RenameFlags::NOREPLACE)?;
            }
            Ok(copy.sync_parent()?)
        };
        let fetched: Result<()> = fetch();
        let removed = unless_missing(work.remove_tree());
        fetched.with_context(|| {
            format!(
                "cannot get {name} from the backup {:.8}. --from names another one of `holdfast backup list`",
                download.backup.id
            )
        })?;
        removed.with_context(|| format!("removing {}", escape::path(work.path())))?;
        Ok(copy.path())
    }
}

/// Returns where the mount has the file that the PBX knows by this absolute path.
fn in_mount(path: &Path, mount: &Path, directories: &[PathBuf]) -> Option<PathBuf> {
    let is_replicated = directories.iter().any(|directory| path.starts_with(directory));
    let top = if is_replicated { Path::new("/") } else { mount };
    path.strip_prefix(top).ok().map(Path::to_owned)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_pbxs_own_path_leads_into_the_mount() {
        let find = |path: &str| in_mount(path.as_ref(), "/srv/holdfast".as_ref(), &["/etc/pbx".into()]);
        for path in ["/etc/pbx/sip.conf", "/srv/holdfast/etc/pbx/sip.conf"] {
            assert_eq!(find(path), Some("etc/pbx/sip.conf".into()));
        }
        assert_eq!([find("/etc/pbx2"), find("/etc")], [None, None]);
    }
}
