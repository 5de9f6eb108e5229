//! Runs the `docker` command, and knows which of Docker's versions an archive can harm.

use std::time::Duration;

use anyhow::{Context as _, Result};
use holdfast_system::docker::COPY_REPOSITORY;
use holdfast_system::program::Piped;
use holdfast_system::{Limit, Program};
use serde::Deserialize;
use serde::de::DeserializeOwned;

use super::archive::{Contents, Inspection, Layers};

pub(super) const CHUNK_BYTES: u64 = 256 << 10;
/// The timeout for each step of a transfer. It is long because Docker assembles a whole image before it sends the first
/// byte, and the peer may be sending another image first.
pub(super) const PROGRESS_WITHIN: Duration = Duration::from_secs(900);
/// The first version of Docker that can describe an image although the pull has skipped some of its layers.
const CORRECTED_IN: [u32; 3] = [29, 1, 2];

pub(super) fn docker(socket: &str, arguments: &[&str]) -> Result<Piped> {
    let mut program = Program::new("docker", Limit::Idle(PROGRESS_WITHIN));
    program.named(format!("docker {}", arguments[0]));
    program.arg(format!("--host=unix://{socket}")).args(arguments);
    Ok(program.pipe()?)
}

/// Returns what Docker prints with this format, if that is JSON of the expected shape.
pub(super) async fn ask_docker<T: DeserializeOwned>(socket: &str, arguments: &[&str]) -> Option<T> {
    let mut program = Program::new("docker", Limit::Total(holdfast_cluster::server::ANSWER_WITHIN));
    program.arg(format!("--host=unix://{socket}")).args(arguments);
    serde_json::from_slice(&program.capture_async().await.ok()?.success().ok()?).ok()
}

/// The parts of `docker info` that say how the daemon stores images.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct Engine {
    pub(super) server_version: String,
    driver_status: Option<Vec<[String; 2]>>,
}

impl Engine {
    pub(super) async fn at(socket: &str) -> Result<Self> {
        let engine = ask_docker::<Self>(socket, &["info", "--format={{json .}}"]).await;
        // Some versions of the command succeed without a daemon, and then leave its version empty.
        let engine = engine.filter(|engine| !engine.server_version.is_empty());
        engine.context("`docker info` fails. Check that Docker runs on this node")
    }

    pub(super) fn has_containerd_store(&self) -> bool {
        let mut entries = self.driver_status.iter().flatten();
        entries.any(|[key, value]| key == "driver-type" && value.starts_with("io.containerd."))
    }

    /// Returns the layers that this Docker can load without harm.
    ///
    /// The older store exports uncompressed layers. Once the containerd store has unpacked those, a pull skips the
    /// registry's compressed form of them (moby issue 49784). Before [`CORRECTED_IN`], Docker then describes the pulled
    /// image as empty, and a vendor's upgrade fails on that after it has removed the PBX.
    pub(super) fn harmless_layers(&self) -> Layers {
        let numbers = self.server_version.split(|character: char| !character.is_ascii_digit());
        let version: Vec<u32> = numbers.map_while(|number| number.parse().ok()).collect();
        if self.has_containerd_store() && version.as_slice() < CORRECTED_IN.as_slice() {
            Layers::CompressedOnly
        } else {
            Layers::Any
        }
    }
}

/// Returns whether this image is a copy that would break the next pull, as described at [`Engine::harmless_layers`].
pub(super) async fn is_harmful_copy(socket: &str, image: &str) -> Result<bool> {
    let allowed = Engine::at(socket).await?.harmless_layers();
    if allowed == Layers::Any {
        return Ok(false);
    }
    let inspect = ["image", "inspect", "--format={{json .RepoTags}}", "--", image];
    let tags: Vec<String> = ask_docker(socket, &inspect).await.context("`docker inspect` fails")?;
    let mut repositories = tags.iter().filter_map(|tag| tag.split_once(':'));
    if !repositories.any(|(repository, _)| repository == COPY_REPOSITORY) {
        return Ok(false);
    }
    let mut save = docker(socket, &["save", "--", image])?;
    let inspection = Inspection::begin(allowed);
    loop {
        let chunk = save.read(CHUNK_BYTES).await?;
        if chunk.is_empty() || !inspection.add(chunk.into()).await {
            return Ok(inspection.finish().await? == Contents::Uncompressed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_containerd_store_before_29_1_2_needs_compressed_layers() {
        for (version, store, expected) in [
            ("28.5.2+dfsg1", "io.containerd.snapshotter.v1", Layers::CompressedOnly),
            ("29.1.1", "io.containerd.snapshotter.v1", Layers::CompressedOnly),
            ("29.1.2", "io.containerd.snapshotter.v1", Layers::Any),
            ("29.10.0-rc.1", "io.containerd.snapshotter.v1", Layers::Any),
            ("28.5.2", "other", Layers::Any),
        ] {
            let engine = Engine {
                server_version: version.to_owned(),
                driver_status: Some(vec![["driver-type".to_owned(), store.to_owned()]]),
            };
            assert_eq!(engine.harmless_layers(), expected, "{version} {store}");
        }
    }
}
