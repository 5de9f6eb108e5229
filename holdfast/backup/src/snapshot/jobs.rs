//! The `Jobs` service, through which the backup job takes turns without a snapshot and stores what it has found.

use std::sync::Arc;
use std::time::Duration;

use holdfast_health::status::Key;
use holdfast_proto::backups::jobs_server::{Jobs, JobsServer};
use holdfast_proto::backups::{State, StateSet, TurnRequest, TurnTaken};
use holdfast_replicator::register::turns::Rivals;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status};

use super::registry::check_name;
use super::{Context, once};

/// A caller that does not wait still tries for this long, because the claim of a dead node expires only after ten
/// seconds.
const TRY_FOR: Duration = Duration::from_secs(15);

pub struct JobService(Arc<Context>);

pub fn server(context: Arc<Context>) -> JobsServer<JobService> {
    JobsServer::new(JobService(context))
}

#[tonic::async_trait]
impl Jobs for JobService {
    type TakeTurnStream = ReceiverStream<Result<TurnTaken, Status>>;

    async fn take_turn(&self, request: Request<TurnRequest>) -> Result<Response<Self::TakeTurnStream>, Status> {
        let (context, request, (caller, stream)) = (self.0.clone(), request.into_inner(), mpsc::channel(1));
        check_name(&request.job).map_err(Status::invalid_argument)?;
        tokio::spawn(async move {
            tokio::select! {
                () = hold_turn(&context, &request, &caller) => {}
                () = caller.closed() => {}
            }
        });
        Ok(Response::new(ReceiverStream::new(stream)))
    }

    async fn set_state(&self, request: Request<State>) -> Result<Response<StateSet>, Status> {
        let State { name, value } = request.into_inner();
        check_name(&name).map_err(Status::invalid_argument)?;
        self.0.register.set_value(Key::BackupState(&name), value);
        Ok(Response::new(StateSet {}))
    }
}

async fn hold_turn(context: &Context, request: &TurnRequest, caller: &mpsc::Sender<Result<TurnTaken, Status>>) {
    let claim = async {
        let mut rivals = Rivals::default();
        loop {
            match once::claim(context, &request.job, &mut rivals).await {
                Ok(claim) => return claim,
                Err(_) => once::pause_between_claims().await,
            }
        }
    };
    if let Ok(claim) = tokio::time::timeout(if request.wait { Duration::MAX } else { TRY_FOR }, claim).await {
        let _ = caller.send(Ok(TurnTaken {})).await;
        claim.in_cluster.renew().await;
    }
}
