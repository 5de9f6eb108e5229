//! Copies the Docker images that are recorded for the PBX's data to a node that lacks them.
//!
//! TLS and Docker's own digests protect the transfer. vip-agent uses an image only if its contents match the record.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, bail};
use bytes::Bytes;
use holdfast_cluster::node::cadence::next_turn;
use holdfast_cluster::node::peers::{Peers, within};
use holdfast_proto::control::{RecordedImage, Role};
use holdfast_proto::software::software_client::SoftwareClient;
use holdfast_proto::software::{Chunk, ImageRequest};
use holdfast_system::docker::COPY_REPOSITORY;
use tokio::sync::{Mutex, mpsc};
use tokio::time::{Instant, sleep, timeout};
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

use super::archive::{Contents, Inspection, Layers};
use super::engine::{CHUNK_BYTES, Engine, PROGRESS_WITHIN, ask_docker, docker, is_harmful_copy};
use crate::agent::AgentLink;

/// The rate limit is a quarter of a gigabit link, which leaves the rest to replication and calls.
const BYTES_PER_SECOND: f64 = 30e6;
const POLL_EVERY: Duration = Duration::from_secs(1);
/// vip-agent reports a newly loaded image within this time.
const REPORTED_WITHIN: Duration = Duration::from_secs(20);
const RETRY_FIRST: Duration = Duration::from_secs(5);
const RETRY_MAX: Duration = Duration::from_secs(300);
/// An alarm about a harmful copy ends at most this long after Docker's update.
const RECHECK_EVERY: Duration = Duration::from_secs(30);

pub(crate) type Chunks = ReceiverStream<Result<Chunk, Status>>;

/// Streams the output of `docker save`. Loading that output moves a tag on the receiver only if `image.id` is a name.
pub(super) fn save(image: RecordedImage, sending: Arc<Mutex<()>>) -> Chunks {
    let (chunks, stream) = mpsc::channel(2);
    tokio::spawn(async move {
        let send = async {
            let _turn = sending.lock().await;
            let mut docker = docker(&image.docker_socket, &["save", "--", &image.id])?;
            loop {
                let data = docker.read(CHUNK_BYTES).await?;
                let bytes = data.len();
                if bytes == 0 {
                    return anyhow::Ok(docker.finish().await?);
                }
                let pause = sleep(Duration::from_secs_f64(bytes as f64 / BYTES_PER_SECOND));
                chunks
                    .send(Ok(Chunk {
                        data,
                        ..Chunk::default()
                    }))
                    .await?;
                pause.await;
            }
        };
        tokio::select! {
            sent = send => if let Err(error) = sent {
                let _ = chunks.send(Err(Status::failed_precondition(format!("{error:#}")))).await;
            },
            () = chunks.closed() => {}
        }
    });
    ReceiverStream::new(stream)
}

/// Returns one chunk with the digest by which this node has pulled the image.
pub(super) async fn send_digest(image: &RecordedImage) -> Chunks {
    let inspect = ["image", "inspect", "--format={{json .RepoDigests}}", "--", &image.id];
    let references: Vec<String> = ask_docker(&image.docker_socket, &inspect).await.unwrap_or_default();
    let mut references = references.iter().filter_map(|reference| reference.split_once('@'));
    let pulled = references.find(|(repository, _)| *repository != COPY_REPOSITORY);
    let chunk = Chunk {
        digest: pulled.map(|(_, digest)| digest.to_owned()).unwrap_or_default(),
        ..Chunk::default()
    };
    let (chunks, stream) = mpsc::channel(1);
    let _ = chunks.try_send(Ok(chunk));
    ReceiverStream::new(stream)
}

async fn is_described_as_empty(socket: &str, image: &str) -> bool {
    let inspect = ["image", "inspect", "--format={{json .RootFS}}", "--", image];
    let root = ask_docker::<serde_json::Value>(socket, &inspect).await;
    root.is_some_and(|root| root["Layers"].is_null())
}

fn lacking(agent: &AgentLink) -> Vec<RecordedImage> {
    let state = agent.state();
    let images = state.report.iter().flat_map(|report| &report.images);
    images.filter(|image| image.id.is_empty()).cloned().collect()
}

pub(crate) async fn fetch_images(peers: Arc<Peers>, agent: Arc<AgentLink>) {
    let (mut retry, mut unmarked) = (RETRY_FIRST, Vec::<RecordedImage>::new());
    let mut copies = CheckedCopies::default();
    loop {
        let mut failure = None;
        for image in lacking(&agent) {
            if let Err(error) = fetch(&peers, &agent, &image, &mut unmarked).await {
                failure = Some(format!(
                    "the image {} could not be copied to this node: {error:#}",
                    image.name
                ));
            }
        }
        // Mark the loaded images as copies. That has to wait for the agent's report, which has their ids. The agent
        // first creates the containers.
        let reported = Vec::from_iter(agent.state().report.iter().flat_map(|report| report.images.clone()));
        for image in reported.iter().filter(|image| !image.id.is_empty()) {
            let is_this =
                |copy: &mut RecordedImage| copy.content == image.content && copy.docker_socket == image.docker_socket;
            if unmarked.extract_if(.., is_this).count() > 0 {
                mark_as_copy(&image.id, &image.docker_socket).await;
            }
        }
        let harmful_copy = copies.find_harmful(&reported).await;
        agent.state().image_failure = failure.clone().or(harmful_copy);
        // The wait ends early if the operator loads the image meanwhile.
        let _ = timeout(retry, until(|| failure.is_none() || lacking(&agent).is_empty())).await;
        retry = if failure.is_some() {
            (retry * 2).min(RETRY_MAX)
        } else {
            RETRY_FIRST
        };
    }
}

/// Finds the copies that this release refuses to load, but that the node may have from another release.
#[derive(Default)]
struct CheckedCopies {
    /// The last result for each image's id, and its time.
    results: BTreeMap<String, (Option<bool>, Instant)>,
}

impl CheckedCopies {
    /// Returns the alarm's text if one of these images is harmful. A harmless image is checked only once.
    async fn find_harmful(&mut self, images: &[RecordedImage]) -> Option<String> {
        for image in images.iter().filter(|image| !image.id.is_empty()) {
            let is_harmful = match self.results.get(&image.id) {
                Some((Some(false), _)) => Some(false),
                Some((result, checked)) if checked.elapsed() < RECHECK_EVERY => *result,
                _ => {
                    let result = is_harmful_copy(&image.docker_socket, &image.id).await.ok();
                    self.results.insert(image.id.clone(), (result, Instant::now()));
                    result
                }
            };
            if is_harmful == Some(true) {
                return Some(format!(
                    "the copy of the image {} has uncompressed layers, so this node's Docker could not read the next \
                     version that it pulls, and an upgrade of the PBX would fail here. Update Docker to 29.1.2 or later",
                    image.name
                ));
            }
        }
        None
    }
}

async fn until(holds: impl Fn() -> bool) {
    sleep(POLL_EVERY).await;
    while !holds() {
        next_turn(POLL_EVERY).await;
    }
}

/// Copies an image from a peer. If no peer is known to have the image, this does nothing, because the status reports
/// that case separately.
async fn fetch(peers: &Peers, agent: &AgentLink, image: &RecordedImage, loaded: &mut Vec<RecordedImage>) -> Result<()> {
    let is_lacking = || lacking(agent).iter().any(|other| other.content == image.content);
    let mut sources = Vec::new();
    for name in peers.client.names() {
        let has_it = |theirs: &RecordedImage| theirs.content == image.content && !theirs.id.is_empty();
        let status = peers.fresh_status(&name).await;
        sources.extend(status.filter(|status| status.agent.iter().flat_map(|report| &report.images).any(has_it)));
    }
    // `docker save` keeps the source's disks busy, so the active node is the last choice.
    sources.sort_by_key(|status| status.role() == Role::Active);
    let mut outcome = Ok(());
    for source in sources.iter().take_while(|_| is_lacking()) {
        tracing::info!(
            image = image.name,
            from = source.name,
            "copying an image that belongs to the data"
        );
        let copy = async {
            let request = ImageRequest {
                content: image.content.clone(),
                ..ImageRequest::default()
            };
            load_image(peers, &source.name, request, &image.name, &image.docker_socket).await?;
            loaded.extend((!loaded.contains(image)).then(|| image.clone()));
            let reported = timeout(REPORTED_WITHIN, until(|| !is_lacking())).await;
            reported.map_err(|_| anyhow!("Docker has loaded it, but with other contents than the recorded ones"))?;
            anyhow::Ok(())
        };
        outcome = copy.await.with_context(|| format!("from {}", source.name));
    }
    outcome
}

/// Lets vip-agent remove the image with this name or id when it is old. An image without the mark merely stays.
pub(crate) async fn mark_as_copy(image: &str, socket: &str) {
    let mark = format!("{COPY_REPOSITORY}:{:.12}", blake3::hash(image.as_bytes()).to_hex());
    if let Err(error) = async { anyhow::Ok(docker(socket, &["tag", "--", image, &mark])?.finish().await?) }.await {
        tracing::warn!(image, "cannot mark the image as a copy: {error:#}");
    }
}

/// Gives this node the image that `source` has under `name`.
///
/// 1. With the containerd store, the image is pulled by its digest if possible. After the load of an archive, that
///    store leaves the shared layers out of later pulls, and can then neither describe nor export the pulled image. A
///    pull with that result is undone.
/// 2. Otherwise the archive of `source` is loaded, unless its layers would break this Docker's later pulls.
/// 3. If that lacks the layers, the image must be pulled by its digest.
pub(crate) async fn load_image(
    peers: &Peers,
    source: &str,
    request: ImageRequest,
    name: &str,
    socket: &str,
) -> Result<()> {
    // An archive of an image that is asked for by its name sets that name, which a pull by digest does not.
    let is_named = !request.name.is_empty() && !name.contains('@');
    let reference_of = |digest: String| format!("{}@{digest}", without_version(name));
    let pull = async |reference: &str| {
        docker(socket, &["pull", "--quiet", "--", reference])?.finish().await?;
        if is_described_as_empty(socket, reference).await {
            docker(socket, &["rmi", "--", reference])?.finish().await?;
            bail!("Docker describes the pulled image as empty, which its version 29.1.2 corrects");
        }
        if is_named {
            docker(socket, &["tag", "--", reference, name])?.finish().await?;
        }
        anyhow::Ok(())
    };
    let engine = Engine::at(socket).await?;
    let mut pull_failure = format!("{source} has not pulled it from a registry");
    if engine.has_containerd_store()
        && let Some(reference) = digest_on(peers, source, request.clone()).await?.map(reference_of)
    {
        match pull(&reference).await {
            Ok(()) => return Ok(()),
            Err(error) => pull_failure = format!("{reference} cannot be pulled: {error:#}"),
        }
        tracing::info!("trying a copy from {source}, because {pull_failure}");
    }
    let digest = match load_archive(peers, source, request, socket, engine.harmless_layers()).await? {
        Contents::Whole => return Ok(()),
        Contents::Uncompressed => bail!(
            "its layers are uncompressed, and after loading them, Docker {} with the containerd store could not read the \
             next version that it pulls. Update Docker on this node to 29.1.2 or later, or let this node pull the image \
             ({pull_failure})",
            engine.server_version
        ),
        Contents::Incomplete { digest } => digest,
    };
    let problem = format!("`docker save` on {source} leaves out the image's layers");
    let Some(reference) = digest.filter(|digest| is_digest(digest)).map(reference_of) else {
        bail!("{problem}. Pull the same version of {name} on this node");
    };
    tracing::info!("{problem}, so {reference} is pulled");
    pull(&reference).await.with_context(|| {
        format!(
            "{problem}, and the image could not be pulled. Give this node the same access to the registry as {source} \
             has, and run `docker pull {reference}` here"
        )
    })
}

/// Returns the digest by which `source` has pulled the image.
async fn digest_on(peers: &Peers, source: &str, request: ImageRequest) -> Result<Option<String>> {
    let request = ImageRequest {
        only_digest: true,
        ..request
    };
    let mut client = SoftwareClient::new(peers.client.bulk_channel(source)?);
    let mut chunks = within(PROGRESS_WITHIN, client.save_image(request)).await?.into_inner();
    let first = within(PROGRESS_WITHIN, chunks.message()).await?;
    Ok(first.map(|chunk| chunk.digest).filter(|digest| is_digest(digest)))
}

/// Passes a peer's archive to `docker load`, which gets the end only of a whole archive with the `allowed` layers.
async fn load_archive(
    peers: &Peers,
    source: &str,
    request: ImageRequest,
    socket: &str,
    allowed: Layers,
) -> Result<Contents> {
    let mut client = SoftwareClient::new(peers.client.bulk_channel(source)?);
    let mut chunks = within(PROGRESS_WITHIN, client.save_image(request)).await?.into_inner();
    let mut docker = docker(socket, &["load", "--quiet"])?;
    let inspection = Inspection::begin(allowed);
    // The lists of the files are at the archive's end, which the last two chunks hold.
    let mut held_back = VecDeque::new();
    while let Some(chunk) = within(PROGRESS_WITHIN, chunks.message()).await? {
        let data = Bytes::from(chunk.data);
        let is_undecided = inspection.add(data.clone()).await;
        held_back.push_back(data);
        if !is_undecided {
            break;
        }
        if held_back.len() > 2
            && let Some(oldest) = held_back.pop_front()
            && let Err(error) = docker.write(&oldest).await
        {
            // Docker's own message says why it has stopped reading.
            docker.finish().await?;
            return Err(error.into());
        }
    }
    let contents = inspection
        .finish()
        .await
        .context("reading the output of `docker save`")?;
    if contents == Contents::Whole {
        for data in held_back {
            // Docker may stop reading at the archive's end, and `finish` reports any error.
            let _ = docker.write(&data).await;
        }
        docker.finish().await?;
    }
    Ok(contents)
}

fn is_digest(text: &str) -> bool {
    let digits = text.strip_prefix("sha256:");
    digits.is_some_and(|digits| digits.len() == 64 && digits.bytes().all(|digit| digit.is_ascii_hexdigit()))
}

/// Returns an image's name without its tag and digest. A colon before the last slash belongs to a registry's port.
fn without_version(name: &str) -> &str {
    let name = name.split_once('@').map_or(name, |(name, _)| name);
    match name.rsplit_once(':') {
        Some((repository, tag)) if !tag.contains('/') => repository,
        _ => name,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_registrys_port_is_no_tag() {
        for (name, expected) in [
            ("portsip/pbx:22", "portsip/pbx"),
            ("mirror:5000/pbx", "mirror:5000/pbx"),
            ("mirror:5000/pbx:22@sha256:ab", "mirror:5000/pbx"),
        ] {
            assert_eq!(without_version(name), expected);
        }
    }
}
