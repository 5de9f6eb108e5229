//! Opens the archives that a purge needs, runs it and describes its outcome.

use std::collections::BTreeMap;

use anyhow::{Context as _, Result};
use holdfast_fuse_mount::recordings::session::{Session, describe_copy};
use holdfast_proto::recordings::{Item, PurgeRequest, State};
use holdfast_recordings::active::Active as _;
use holdfast_recordings::archive::{Archive, holds};
use holdfast_recordings::purge::{Choice, Outcome, Purge};
use holdfast_recordings::store;

pub(super) async fn purge(session: &Session, request: &PurgeRequest) -> Result<impl Iterator<Item = Item>> {
    let _exclusive = session.work().catalog.write().await;
    let choice = request
        .id
        .as_deref()
        .map_or(if request.all { Choice::All } else { Choice::Only }, Choice::Id);
    let purge = Purge::select(session, &request.paths, choice)?;
    let archives = archives(session, &purge).await.context("nothing was removed")?;
    let outcomes = purge
        .run(
            session,
            &Vec::from_iter(&archives),
            request.forget_unreachable,
            request.dry_run,
        )
        .await?;
    let refused = outcomes.is_err();
    let (Ok(outcomes) | Err(outcomes)) = outcomes;
    Ok(outcomes.into_iter().map(move |outcome| Item {
        refused,
        ..describe(outcome)
    }))
}

/// The configured archive, and those earlier ones that have a selected copy and can be reached.
async fn archives(session: &Session, purge: &Purge) -> Result<Vec<Archive>> {
    let samples = BTreeMap::from_iter(purge.copies().map(|it| ((&it.copy.archive, &it.copy.url), &it.copy)));
    let mut archives = Vec::new();
    if !samples.is_empty() && session.settings().archive.is_some() {
        archives.push(session.attach(false).await?);
    }
    for copy in samples.into_values() {
        for (known, settings) in session.origins(copy)? {
            if !archives.iter().any(|archive| holds(&archive.known, copy)) {
                // The purge refuses a copy whose archive is not among these.
                match async { Archive::open(store::open(&settings)?, known).await }.await {
                    Ok(archive) => archives.push(archive),
                    Err(error) => tracing::warn!(url = copy.url, %error, "cannot open an earlier archive"),
                }
            }
        }
    }
    Ok(archives)
}

fn describe(outcome: Outcome) -> Item {
    let local = |path, state: State| Item {
        path,
        state: state.into(),
        local: true,
        changed: true,
        ..Item::default()
    };
    match outcome {
        Outcome::File(file) => Item {
            attributes: Some(file.attributes),
            ..local(file.path, State::Complete)
        },
        Outcome::Version(version) => Item {
            id: format!("v{}", version.ino),
            ..local(version.path, State::Kept)
        },
        Outcome::Copy(listed) => Item {
            changed: true,
            ..describe_copy(&listed)
        },
        Outcome::Shared(listed) => Item {
            skipped: "its object stays for another recording with the same content".into(),
            ..describe(Outcome::Copy(listed))
        },
        Outcome::Failed(path, error) => Item {
            path,
            failure: error.to_string(),
            ..Item::default()
        },
    }
}
