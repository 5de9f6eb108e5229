//! Checks the Docker engine and Compose. Only an engine that a compose unit uses is contacted.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use holdfast_config::{Config, UnitControl};
use holdfast_host::preflight::{docker_socket, find_program};
use holdfast_logging::escape;
use holdfast_system::docker::Compose;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::UnixStream;

use super::finding::{Check, Finding};

const DOCKER: Check = Check("docker");
const ANSWER_WITHIN: Duration = Duration::from_secs(5);
const ANSWER_BYTES_MAX: u64 = 1 << 20;

pub(super) async fn check(config: Option<&Config>) -> Vec<Finding> {
    let units = config.iter().flat_map(|config| config.own_units());
    let sockets = units.filter_map(|unit| match &unit.control {
        UnitControl::Compose(compose) => docker_socket(compose),
        _ => None,
    });
    let sockets: BTreeSet<PathBuf> = sockets.collect();
    if sockets.is_empty() {
        let state = if find_program("docker").is_some() {
            "installed"
        } else {
            "not installed"
        };
        return vec![DOCKER.skipped(
            format!("Docker is {state}. Only compose units need it, and there are none."),
            "",
        )];
    }
    let mut findings = Vec::new();
    for socket in &sockets {
        let name = escape::path(socket);
        let answer = tokio::time::timeout(ANSWER_WITHIN, engine_version(socket)).await;
        findings.push(match answer.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into())) {
            Ok(version) => DOCKER.ok(format!("Docker {version} answers at {name}.")),
            Err(error) => DOCKER.failed(
                format!("Docker does not answer at {name}: {error}."),
                "Install Docker and run `systemctl enable --now docker`, or set the unit's docker_socket.",
            ),
        });
    }
    findings.push(compose().await);
    findings
}

async fn engine_version(socket: &Path) -> io::Result<String> {
    let mut stream = UnixStream::connect(socket).await?;
    // With HTTP/1.0, the body is not chunked and ends with the connection.
    stream
        .write_all(b"GET /version HTTP/1.0\r\nHost: docker\r\n\r\n")
        .await?;
    let mut answer = String::new();
    stream.take(ANSWER_BYTES_MAX).read_to_string(&mut answer).await?;
    let body = answer.split_once("\r\n\r\n").map_or("", |(_, body)| body);
    let body: serde_json::Value = serde_json::from_str(body).unwrap_or_default();
    let version = body["Version"].as_str().map(str::to_owned);
    version.ok_or_else(|| io::Error::other("the answer is not that of a Docker engine"))
}

async fn compose() -> Finding {
    match tokio::task::spawn_blocking(Compose::find).await {
        Ok(Ok(found)) => DOCKER.ok(format!("Compose is installed: {}.", found.version)),
        _ => DOCKER.failed(
            "Neither `docker compose` nor `docker-compose` works.",
            "Install the package docker-compose-plugin, docker-compose-v2 or docker-compose.",
        ),
    }
}
