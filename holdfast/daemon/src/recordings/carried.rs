//! Gives the legal holds and retention times to a backup, and takes them from a restore.

use anyhow::Result;
use holdfast_fuse_mount::recordings::session::Session;
use holdfast_proto::internal::backups::holds_server::Holds;
use holdfast_proto::internal::backups::{CarriedList, ExportRequest, ImportRequest, Imported};
use holdfast_recordings::active::Active as _;
use holdfast_recordings::{Volume as _, carried, policy};
use tonic::{Request, Response, Status};

use super::purge::{REINDEX_WITHIN, await_index};
use super::retention::RetentionService;
use super::service::{Answers, send};

#[tonic::async_trait]
impl Holds for RetentionService {
    type ExportStream = Answers<CarriedList>;
    type ImportStream = Answers<Imported>;

    async fn export(&self, request: Request<ExportRequest>) -> Result<Response<Answers<CarriedList>>, Status> {
        self.admit(&request)?;
        self.0.answer(move |session, sender| async move {
            for part in carried::split(&carried::export(&*session, session.settings().archive.is_some())?) {
                send(&sender, part).await?;
            }
            Ok(())
        })
    }

    async fn import(&self, request: Request<ImportRequest>) -> Result<Response<Answers<Imported>>, Status> {
        self.admit(&request)?;
        let request = request.into_inner();
        self.0
            .answer(move |session, sender| async move { send(&sender, import(&session, request).await?).await })
    }
}

async fn import(session: &Session, request: ImportRequest) -> Result<Imported> {
    let (part, mut answer) = (request.part.unwrap_or_default(), Imported::default());
    carried::import(session, &part)?;
    if !request.is_last {
        return Ok(answer);
    }
    if part.may_lack_holds {
        // An index that has not been read by then supplies nothing.
        let _ = tokio::time::timeout(REINDEX_WITHIN, await_index(session, false)).await;
        answer.expiry_waits = !carried::has_archive_from(session, request.backup_unix_ms)?;
    }
    if answer.expiry_waits {
        policy::note_lost_holds(session)?;
    }
    let _shared = session.work().catalog.read().await;
    carried::apply_to_catalog(session)?;
    session.sync()?;
    Ok(answer)
}
