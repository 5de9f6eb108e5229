//! The services through which commands such as `holdfast migrate` and `holdfast cluster restart` act on this machine.

mod restart;
mod watch;

use std::sync::Arc;

use holdfast_backup::install;
use holdfast_cluster::node::local::LocalNode;
use holdfast_cluster::node::orders::Register;
use holdfast_cluster::node::peers::{Peers, admit};
use holdfast_cluster::node::sync::{answer, blocking, refusal};
use holdfast_monitoring::Monitor;
use holdfast_proto::setup::host_server::Host;
use holdfast_proto::setup::machine_server::Machine;
use holdfast_proto::setup::{
    BackupSettings, BackupsSetUp, DismissRequest, Done, Equipment, Equipped, MigrateRequest, RestartRequest,
};
use holdfast_setup::server::{leaving, migration, prerequisites};
use tonic::{Request, Response, Status};

use crate::agent::AgentLink;
use crate::software::{load_image, mark_as_copy};
pub(crate) use restart::state as restart_state;
pub(crate) use watch::{Surveyed, watch};

#[derive(Clone)]
pub(crate) struct HostService {
    pub(crate) local: Arc<LocalNode>,
    pub(crate) peers: Arc<Peers>,
    pub(crate) register: Arc<Register>,
    pub(crate) agent: Arc<AgentLink>,
    pub(crate) monitor: Arc<Monitor>,
}

#[tonic::async_trait]
impl Host for HostService {
    async fn restart(&self, request: Request<RestartRequest>) -> Result<Response<Done>, Status> {
        admit(&self.local.live, &request)?;
        // A separate task completes the request even if the command is killed.
        let task = tokio::spawn(restart::run(self.clone(), request.into_inner()));
        let restarted = task.await.unwrap_or_else(|panic| Err(panic.into()));
        restarted
            .map(|()| Response::new(Done {}))
            .map_err(|error| refusal(&error))
    }

    async fn migrate(&self, request: Request<MigrateRequest>) -> Result<Response<Done>, Status> {
        admit(&self.local.live, &request)?;
        let running = self.local.running();
        // Preparing a node stops its services. The request may come from the record of a migration that has long ended.
        let MigrateRequest {
            check_only,
            only_unlink,
            ..
        } = *request.get_ref();
        if !check_only && !only_unlink && self.local.is_active() && self.local.needs_agent() {
            return Err(Status::failed_precondition(
                "it runs the PBX, so it is not prepared now",
            ));
        }
        answer(move || migration::prepare(&running, request.get_ref()).map(|()| Done {})).await
    }
}

#[tonic::async_trait]
impl Machine for HostService {
    async fn equip(&self, request: Request<MigrateRequest>) -> Result<Response<Equipped>, Status> {
        admit(&self.local.live, &request)?;
        let running = self.local.running();
        let provisioned = blocking(move || migration::provision(&running, request.get_ref())).await?;
        let (mut notes, images, source) = provisioned.map_err(|error| refusal(&error))?;
        for image in images {
            let (name, socket) = (image.name.clone(), image.docker_socket.clone());
            let loaded = load_image(&self.peers, &source, image, &name, &socket).await;
            loaded.map_err(|error| refusal(&error.context(format!("copying the image {name}"))))?;
            mark_as_copy(&name, &socket).await;
            notes.push(format!("Copied the image {name}."));
        }
        Ok(Response::new(Equipped { notes }))
    }

    async fn get_equipment(&self, request: Request<Done>) -> Result<Response<Equipment>, Status> {
        admit(&self.local.live, &request)?;
        let current = self.local.live.current();
        answer(move || prerequisites::read(current.file())).await
    }

    async fn set_up_backups(&self, request: Request<BackupSettings>) -> Result<Response<BackupsSetUp>, Status> {
        admit(&self.local.live, &request)?;
        let file = self.local.config.file.clone();
        answer(move || install::set_up(&file, request.get_ref())).await
    }

    async fn dismiss(&self, request: Request<DismissRequest>) -> Result<Response<Done>, Status> {
        admit(&self.local.live, &request)?;
        let running = self.local.running();
        let dismiss = move || {
            leaving::ensure_possible(&running)?;
            if !request.get_ref().check_only {
                leaving::mark(&running, holdfast_cluster::server::left::Left::AsStandby)?;
                leaving::start_service("leave --standby")?;
            }
            Ok(Done {})
        };
        answer(dismiss).await
    }
}
