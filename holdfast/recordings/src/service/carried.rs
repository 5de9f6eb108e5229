//! Exports the recordings' legal holds and retention times to a backup, and imports them during a restore.
//!
//! A legal hold keeps a recording from being deleted. Without this list, a restored cluster could delete a recording
//! that is under a hold. `crate::carried` has the rules.

use anyhow::Result;
use holdfast_proto::backups::holds_server::Holds;
use holdfast_proto::backups::{CarriedList, ExportRequest, ImportRequest, Imported};
use tonic::{Request, Response, Status};

use super::Sessions;
use super::purge::{REINDEX_WITHIN, await_index};
use crate::service::grpc::{Answers, send};
use crate::session::Session;
use crate::{Volume as _, carried, policy};

#[tonic::async_trait]
impl Holds for Sessions {
    type ExportStream = Answers<CarriedList>;
    type ImportStream = Answers<Imported>;

    async fn export(&self, request: Request<ExportRequest>) -> Result<Response<Answers<CarriedList>>, Status> {
        self.admit(&request)?;
        self.answer(async move |session, sender| {
            for part in carried::split(&carried::export(session, session.settings().archive.is_some())?) {
                send(sender, part).await?;
            }
            Ok(())
        })
    }

    async fn import(&self, request: Request<ImportRequest>) -> Result<Response<Answers<Imported>>, Status> {
        self.admit(&request)?;
        let request = request.into_inner();
        self.answer(async move |session, sender| send(sender, import(session, request).await?).await)
    }
}

/// Stores one part of a backup's list. After the last part, it applies the whole list.
async fn import(session: &Session, request: ImportRequest) -> Result<Imported> {
    let (part, mut answer) = (request.part.unwrap_or_default(), Imported::default());
    carried::import(session, &part)?;
    if !request.is_last {
        return Ok(answer);
    }
    // The backup's list may be incomplete. The archive's index has the holds too, so wait until it has been read.
    if part.may_lack_holds {
        let may_be_unread = false;
        // After a timeout, the index counts as having no holds.
        let _ = tokio::time::timeout(REINDEX_WITHIN, await_index(session, may_be_unread)).await;
        answer.expiry_waits = !carried::has_archive_from(session, request.backup_unix_ms)?;
    }
    // Holds may be missing, so nothing may expire until the operator confirms the retention again.
    if answer.expiry_waits {
        policy::note_lost_holds(session)?;
    }
    // The lock keeps a purge from removing a recording while the list is applied.
    let _shared = session.work.catalog.read().await;
    carried::apply_to_catalog(session)?;
    session.sync()?;
    Ok(answer)
}
