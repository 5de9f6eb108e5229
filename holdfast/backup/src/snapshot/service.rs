//! The `Snapshots` service, and the task that owns a snapshot from the request to its removal.

use super::once::{self, Turn};
use super::registry::{Entry, Reservation, Stop, check_name};
use super::view::{Preserved, View};
use super::{Context, barrier};
use holdfast_proto::snapshot::create_event::Event;
use holdfast_proto::snapshot::snapshots_server::{Snapshots, SnapshotsServer};
use holdfast_proto::snapshot::{
    CreateEvent, CreateRequest, DeleteAnswer, DeleteRequest, ListAnswer, ListRequest, Ready,
};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, watch};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status};

/// The daemon sends a waiting caller a progress message at this interval.
const SIGN_OF_LIFE_EVERY: Duration = Duration::from_secs(1);
const CALLER_GONE: &str = "`holdfast snapshot` was killed";

pub struct SnapshotService {
    context: Arc<Context>,
}

pub fn server(context: Arc<Context>) -> SnapshotsServer<SnapshotService> {
    SnapshotsServer::new(SnapshotService { context })
}

#[tonic::async_trait]
impl Snapshots for SnapshotService {
    type CreateStream = ReceiverStream<Result<CreateEvent, Status>>;

    async fn create(&self, request: Request<CreateRequest>) -> Result<Response<Self::CreateStream>, Status> {
        let request = request.into_inner();
        if request.once_per_cluster {
            check_name(&request.name).map_err(Status::invalid_argument)?;
        }
        let (events, stream) = mpsc::channel(8);
        let owner = Owner {
            context: self.context.clone(),
            request,
            events,
            waiting: watch::Sender::default(),
        };
        tokio::spawn(async move {
            if let Err(status) = owner.run().await {
                let _ = owner.events.try_send(Err(status));
            }
        });
        Ok(Response::new(ReceiverStream::new(stream)))
    }

    async fn list(&self, _: Request<ListRequest>) -> Result<Response<ListAnswer>, Status> {
        let snapshots = self.context.snapshots.list();
        Ok(Response::new(ListAnswer { snapshots }))
    }

    async fn delete(&self, request: Request<DeleteRequest>) -> Result<Response<DeleteAnswer>, Status> {
        let DeleteRequest { name, id, exit_code } = request.into_inner();
        let entry = self.context.snapshots.find(&name);
        let entry = entry.filter(|entry| id == 0 || id == entry.id).ok_or_else(|| {
            let node = &self.context.local.node().name;
            Status::not_found(format!(
                "{node} has no snapshot {name:?}; `holdfast snapshot list` shows those that it has"
            ))
        })?;
        let stop = exit_code.map_or(Stop::Deleted, Stop::Finished);
        let ended = entry.remove(stop).await.unwrap_or_default();
        Ok(Response::new(DeleteAnswer { ended }))
    }
}

struct Owner {
    context: Arc<Context>,
    request: CreateRequest,
    events: mpsc::Sender<Result<CreateEvent, Status>>,
    waiting: watch::Sender<String>,
}

impl Owner {
    /// Sends an event without waiting, because a caller that has stopped reading must not keep a snapshot from ending.
    fn send(&self, event: Event) {
        let _ = self.events.try_send(Ok(CreateEvent { event: Some(event) }));
    }

    /// Runs `work` and sends the caller progress messages meanwhile. The work is cancelled if the caller disconnects.
    async fn with_progress_messages<T>(&self, work: impl Future<Output = Result<T, Status>>) -> Result<T, Status> {
        let inform = async {
            loop {
                tokio::time::sleep(SIGN_OF_LIFE_EVERY).await;
                // Progress is sent only if the queue is empty, which leaves room for the events that must arrive.
                if self.events.capacity() == self.events.max_capacity() {
                    self.send(Event::Waiting(self.waiting.borrow().clone()));
                }
            }
        };
        tokio::select! {
            done = work => done,
            () = inform => unreachable!("the loop has no end"),
            () = self.events.closed() => Err(Status::cancelled(CALLER_GONE)),
        }
    }

    async fn run(&self) -> Result<(), Status> {
        let (context, request) = (&self.context, &self.request);
        if !request.once_per_cluster {
            let reservation = context.snapshots.reserve(&request.name, request.temporary)?;
            return self.own(&reservation).await.map(drop);
        }
        let turn = once::wait_for_turn(context, request, &self.waiting);
        // The name is released before the turn, so that the next job on this node can have it.
        let (turn, reservation) = match self.with_progress_messages(turn).await? {
            Turn::Mine(reservation, turn) => (turn, reservation),
            Turn::DoneBy(node) => {
                self.send(Event::DoneBy(node));
                return Ok(());
            }
        };
        let began_unix_ms = holdfast_system::clock::unix_ms();
        let owned = tokio::select! {
            owned = self.own(&reservation) => owned,
            never = turn.in_cluster.renew() => match never {},
        };
        let outcome = match &owned {
            Ok(Ok(0)) => Ok(began_unix_ms),
            Ok(Ok(code)) => Err(format!("its command exited with {code}")),
            Ok(Err(why)) => Err(format!("its snapshot ended, because {why}")),
            Err(status) => Err(status.message().to_owned()),
        };
        if outcome.is_ok() || !crate::service::is_shutting_down().await {
            crate::service::record_outcome(&context.register, &request.name, outcome);
        }
        owned.map(drop)
    }

    /// Creates, keeps and removes the snapshot. Returns the exit code of the command that the caller ran on the
    /// snapshot, or else the reason why the snapshot ended.
    async fn own(&self, reservation: &Reservation<'_>) -> Result<Result<u32, String>, Status> {
        let entry = &*reservation.entry;
        let preserved = Preserved::create(&self.context.local, entry.id).await?;
        let outcome = match self.create(entry).await {
            Ok(view) => Ok(self.keep(entry, view).await),
            Err(status) => Err(status),
        };
        preserved.remove().await;
        if outcome.is_ok() && !self.request.temporary {
            // A snapshot that has ended early stays listed, so that its user can learn why.
            entry.stopped().await;
        }
        outcome
    }

    async fn create(&self, entry: &Entry) -> Result<View, Status> {
        let snapshot = tokio::select! {
            taken = self.with_progress_messages(barrier::take(&self.context, entry.id, &self.waiting)) => taken?,
            stop = entry.stopped() => {
                return Err(Status::aborted(format!("the snapshot was not created, because {}", stop.describe())));
            }
        };
        if self.request.once_per_cluster {
            // Half-restored data must not become the latest backup.
            holdfast_cluster::node::restore::refuse_during_restore(&self.context.local)?;
        }
        let view = View::mount(&self.context.local, entry, snapshot).await?;
        self.send(Event::Ready(Ready {
            snapshot: Some(entry.state.borrow().clone()),
            cluster: self.context.local.config.cluster.name.clone(),
            node: self.context.local.node().name.clone(),
            file_system_created_ns: holdfast_cluster::node::restore::file_system_created_ns(&self.context.local),
        }));
        Ok(view)
    }

    async fn keep(&self, entry: &Entry, view: View) -> Result<u32, String> {
        let (outcome, is_wanted) = tokio::select! {
            why = view.watch(&self.context.local, &self.context.snapshots, entry) => (Err(why), false),
            () = self.events.closed(), if self.request.temporary => (Err(CALLER_GONE.to_owned()), false),
            stop = entry.stopped() => match (view.check(), stop) {
                (Some(why), _) => (Err(why), false),
                (None, Stop::Finished(code)) => (Ok(code), true),
                (None, stop) => (Err(stop.describe().to_owned()), stop == Stop::Deleted),
            },
        };
        match &outcome {
            Err(why) if !is_wanted => {
                tracing::warn!(name = entry.name, why, "a snapshot has ended");
                entry.state.send_modify(|state| state.ended.clone_from(why));
            }
            _ => tracing::info!(name = entry.name, "deleting a snapshot"),
        }
        if let Err(why) = &outcome {
            self.send(Event::Ended(why.clone()));
        }
        view.unmount().await;
        entry.state.send_modify(|state| state.held_bytes = 0);
        outcome
    }
}
