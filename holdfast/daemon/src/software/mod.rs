//! The `Software` service, which handles three things: the record of which software version each unit's data belongs
//! to, the Docker images, and the files that must be equal on all nodes. vip-agent reports the versions and images. The
//! daemon transfers the images and files between the nodes.

mod archive;
mod engine;
mod images;

use std::collections::HashMap;
use std::sync::Arc;

use holdfast_health::status::{Record, words};
use holdfast_proto::UnitState;
use holdfast_proto::control::{AgentReport, DataVersion, RecordedImage};
use holdfast_proto::software::software_server::Software;
use holdfast_proto::software::{
    AcceptRequest, Done, Files, ImageRequest, ListUsedRequest, ReadFilesRequest, ReadUsedRequest, RecheckRequest,
    Rechecked, RestoredRequest, UsedCopy, UsedFiles, Written,
};
use tonic::{Request, Response, Status};

pub(crate) use self::images::{fetch_images, load_image, mark_as_copy};
use crate::agent::AgentLink;
use crate::readiness::Recheck;
use holdfast_cluster::node::local::LocalNode;
use holdfast_cluster::node::orders::Register;
use holdfast_cluster::node::peers::{Peers, admit, refuse_peer};
use holdfast_cluster::node::sync::{answer, refusal};
use holdfast_cluster::server::file_copy::tree;

pub(crate) struct SoftwareService {
    pub(crate) local: Arc<LocalNode>,
    pub(crate) peers: Arc<Peers>,
    pub(crate) register: Arc<Register>,
    pub(crate) agent: Arc<AgentLink>,
    pub(crate) recheck: Recheck,
    /// One image is sent at a time.
    pub(crate) sending: Arc<tokio::sync::Mutex<()>>,
}

#[tonic::async_trait]
impl Software for SoftwareService {
    type SaveImageStream = images::Chunks;

    async fn accept(&self, request: Request<AcceptRequest>) -> Result<Response<Done>, Status> {
        refuse_peer(&request)?;
        let reports = self.reports().await;
        let version = choose(&reports, request.get_ref());
        let version = version.map_err(|why| Status::failed_precondition(format!("{why}. Nothing was changed")))?;
        self.record(version.records.clone()).await
    }

    async fn restored(&self, request: Request<RestoredRequest>) -> Result<Response<Done>, Status> {
        refuse_peer(&request)?;
        let versions = self.own_report().into_iter().flat_map(|report| report.versions);
        let why = "a backup from before its last upgrade was restored";
        let superseded = versions.filter(|version| version.until_unix_ms > request.get_ref().backup_unix_ms);
        let records =
            HashMap::from_iter(superseded.map(|version| (Record::Upgrade(&version.unit).to_string(), why.to_owned())));
        if records.is_empty() {
            return Ok(Response::new(Done {}));
        }
        self.record(records).await
    }

    async fn save_image(&self, request: Request<ImageRequest>) -> Result<Response<images::Chunks>, Status> {
        admit(&self.local.live, &request)?;
        let mut images = self.own_report().into_iter().flat_map(|report| report.images);
        let ImageRequest {
            content,
            name,
            docker_socket,
            only_digest,
        } = request.into_inner();
        let image = match name.is_empty() {
            true => images.find(|image| image.content == content && !image.id.is_empty()),
            false => Some(RecordedImage {
                id: name,
                docker_socket,
                ..RecordedImage::default()
            }),
        };
        let image = image.ok_or_else(|| Status::not_found("it no longer has the image"))?;
        if only_digest {
            return Ok(Response::new(images::send_digest(&image).await));
        }
        Ok(Response::new(images::save(image, self.sending.clone())))
    }

    async fn read_files(&self, request: Request<ReadFilesRequest>) -> Result<Response<Files>, Status> {
        admit(&self.local.live, &request)?;
        let file = self.local.config.file.clone();
        answer(move || tree::read(&file)).await
    }

    async fn write_files(&self, request: Request<Files>) -> Result<Response<Written>, Status> {
        admit(&self.local.live, &request)?;
        let file = self.local.config.file.clone();
        answer(move || tree::write(&file, request.get_ref())).await
    }

    async fn list_used(&self, request: Request<ListUsedRequest>) -> Result<Response<UsedFiles>, Status> {
        admit(&self.local.live, &request)?;
        let used_files = &self.recheck.used_files;
        used_files.add(Vec::new(), request.into_inner().offered).await?;
        used_files.list().await.map(Response::new)
    }

    async fn read_used(&self, request: Request<ReadUsedRequest>) -> Result<Response<UsedCopy>, Status> {
        admit(&self.local.live, &request)?;
        let read = self.recheck.used_files.read(request.into_inner().path).await;
        read.map(Response::new).map_err(|error| refusal(&error))
    }

    async fn recheck(&self, request: Request<RecheckRequest>) -> Result<Response<Rechecked>, Status> {
        admit(&self.local.live, &request)?;
        let RecheckRequest { add, replace, source } = request.into_inner();
        let used_files = &self.recheck.used_files;
        used_files.add(add, Vec::new()).await?;
        let kept_in = match replace.is_empty() {
            true => String::new(),
            false => used_files
                .replace(replace, &source)
                .await
                .map_err(|error| refusal(&error))?,
        };
        self.recheck.run().await;
        let differing = used_files.differing().await?;
        Ok(Response::new(Rechecked { differing, kept_in }))
    }
}

impl SoftwareService {
    fn own_report(&self) -> Option<AgentReport> {
        self.agent.state().report.clone()
    }

    async fn reports(&self) -> Vec<AgentReport> {
        let names = self.peers.client.names();
        let peers = futures::future::join_all(names.iter().map(|name| self.peers.fresh_status(name))).await;
        self.own_report()
            .into_iter()
            .chain(peers.into_iter().filter_map(|status| status?.agent))
            .collect()
    }

    async fn record(&self, records: HashMap<String, String>) -> Result<Response<Done>, Status> {
        let written = self.register.write_records(records).await;
        written
            .map(|()| Response::new(Done {}))
            .map_err(|error| Status::unavailable(error.to_string()))
    }
}

fn choose<'a>(
    reports: &'a [AgentReport],
    AcceptRequest { name, force }: &AcceptRequest,
) -> Result<&'a DataVersion, String> {
    let all = reports
        .iter()
        .flat_map(|report| report.versions.iter().map(move |version| (report, version)));
    let full_name = |version: &DataVersion| format!("{}/{}", version.unit, version.name);
    let named = Vec::from_iter(
        all.clone()
            .filter(|(_, version)| version.name == *name || full_name(version) == *name),
    );
    let Some((report, version)) = named.first() else {
        let known = std::collections::BTreeSet::from_iter(all.map(|(_, version)| version.name.as_str()));
        return Err(match known.is_empty() {
            true => "no node has another version that can be accepted; see `holdfast status`".to_owned(),
            false => format!(
                "there is no version {name:?}; the versions are {}",
                words::list(&Vec::from_iter(known))
            ),
        });
    };
    let runs = report
        .units
        .iter()
        .any(|unit| unit.name == version.unit && unit.state() != UnitState::Stopped);
    if named.iter().any(|(_, other)| other.unit != version.unit) {
        Err(format!(
            "several units have that version. Name it with its unit, such as {}",
            full_name(version)
        ))
    } else if version.needs_stop && runs {
        Err(format!(
            "unit {} is running. Run `holdfast pbx stop` first",
            version.unit
        ))
    } else if version.is_downgrade && !force {
        Err(format!(
            "{name} is older than the data of unit {}, and may damage it. If you have restored data of that version, add --force",
            version.unit
        ))
    } else {
        Ok(version)
    }
}
