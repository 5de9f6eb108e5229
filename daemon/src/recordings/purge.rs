//! Removes recordings for good: the kept versions, then the files with their records, then the archived copies.
//!
//! A copy's record goes only after its object, so a purge that fails or is interrupted can be repeated.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use bytes::Bytes;
use holdfast_proto::recordings::Item;
use holdfast_replicator::api::Wait;
use holdfast_storage::meta::recordings::file_key;

use super::archiver::Claim;
use super::inventory::{Births, File, Listed, describe_copy, is_within};
use super::records::{delete, split_copy_key, unchanged};
use super::service::{LazyObjects, Output};
use super::{Session, lock};

fn with_outcome(mut item: Item, outcome: Result<()>) -> Item {
    item.changed = outcome.is_ok();
    item.failure = outcome.err().map(|error| format!("{error:#}")).unwrap_or_default();
    item
}

pub(super) async fn purge(session: &Session, path: &Bytes, dry_run: bool, out: &mut Output) -> Result<()> {
    let mut births = Births::new();
    let mut walk = session.walk(path)?;
    while let Some(file) = walk.next()? {
        // The values stay empty, because a large directory would need too much memory.
        births.insert(file.inode.btime, Bytes::new());
    }
    for version in session.versions() {
        let version = version?;
        if let Some((inode, _)) = session.select(&version, path, &births)? {
            let item = session.describe_version(&version, &inode, version.path.clone(), false)?;
            let release = || session.files.commit_release(&version, Vec::new(), Wait::Committed);
            let outcome = if dry_run { Ok(()) } else { release().map_err(Into::into) };
            out.send(with_outcome(item, outcome)).await?;
        }
    }
    drop(births);
    let mut objects = LazyObjects::default();
    let mut walk = session.walk(path)?;
    while let Some(file) = walk.next()? {
        let item = session.describe(&file, false)?;
        let mut copies = Vec::new();
        let outcome = remove_file(session, &file, dry_run).await.map(|left| copies = left);
        out.send(with_outcome(item, outcome)).await?;
        for listed in copies.iter().filter(|listed| !is_within(&listed.path, path)) {
            let outcome = remove_copy(session, &mut objects, listed, dry_run).await;
            out.send(with_outcome(describe_copy(listed), outcome)).await?;
        }
    }
    for listed in session.copies(path) {
        let listed = listed?;
        let outcome = remove_copy(session, &mut objects, &listed, dry_run).await;
        out.send(with_outcome(describe_copy(&listed), outcome)).await?;
    }
    Ok(())
}

/// Returns the file's archived copies that are still listed under an earlier path.
async fn remove_file(session: &Session, file: &File, dry_run: bool) -> Result<Vec<Listed>> {
    let ino = file.ino;
    let _claim = loop {
        match Claim::try_new(session, ino) {
            Some(claim) => break claim,
            None => tokio::time::sleep(Duration::from_millis(50)).await,
        }
    };
    let _editing = lock(&session.editing);
    let inode = session
        .inode(ino)?
        .context("it was deleted meanwhile; run the command again")?;
    ensure!(
        !session.files.is_written(ino),
        "it is open for writing; run the command again when the call has ended"
    );
    ensure!(
        inode.nlink == 1,
        "it has other names, which would keep its content; delete those first"
    );
    let keys = session.record(ino)?.copies;
    if !dry_run {
        let mut steps = vec![unchanged(ino, &inode)];
        steps.extend(session.move_copies(ino, &file.place.path)?);
        steps.push(delete(file_key(ino)));
        session.files.commit_unlink(ino, &file.place, steps)?;
    }
    let mut copies = Vec::new();
    for key in keys {
        let (path, hash) = split_copy_key(&key)?;
        copies.extend(session.copy(&key)?.map(|copy| Listed { key, path, hash, copy }));
    }
    Ok(copies)
}

async fn remove_copy(session: &Session, objects: &mut LazyObjects, listed: &Listed, dry_run: bool) -> Result<()> {
    if dry_run {
        return Ok(());
    }
    let (objects, url) = (objects.get(session).await?, &listed.copy.url);
    ensure!(
        objects.url == *url,
        "its copy is in an earlier archive; set archive.url to {url:?} and run the command again"
    );
    objects.delete(&listed.copy.object).await?;
    session
        .files
        .commit(vec![delete(listed.key.clone())], Wait::Committed)?;
    Ok(())
}
