//! Checks the Docker engine and Compose. Only an engine that a compose unit uses is contacted.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use holdfast_config::preflight::docker_socket;
use holdfast_config::preflight::files::find_program;
use holdfast_config::{Config, UnitControl};
use holdfast_health::status::words;
use holdfast_system::docker::Compose;
use holdfast_system::escape;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::UnixStream;

use super::finding::{Check, Finding};
use crate::server::preflight::compose::remarks;

const DOCKER: Check = Check("docker");
const ANSWER_WITHIN: Duration = Duration::from_secs(5);
const ANSWER_BYTES_MAX: u64 = 1 << 20;
/// From this version on, Docker removes the conntrack entries of a UDP port when it publishes that port.
const FIRST_FLUSHING_VERSION: u32 = 23;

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
    let mut warnings = Vec::new();
    for socket in &sockets {
        let name = escape::path(socket);
        let answer = tokio::time::timeout(ANSWER_WITHIN, engine_version(socket)).await;
        findings.push(match answer.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into())) {
            Ok(version) => {
                warnings.extend(config.and_then(|config| stale_flows(config, socket, &version)));
                DOCKER.ok(format!("Docker {version} answers at {name}."))
            }
            Err(error) => DOCKER.failed(
                format!("Docker does not answer at {name}: {error}."),
                "Install Docker and run `systemctl enable --now docker`, or set the unit's docker_socket.",
            ),
        });
    }
    findings.push(compose().await);
    findings.extend(warnings);
    findings
}

/// Warns if this Docker version keeps stale conntrack entries and a unit publishes a UDP port.
///
/// After the PBX has moved, a phone's first packet creates a conntrack entry before the container's NAT rule exists. An
/// old Docker leaves that entry, which lasts for as long as the phone keeps sending.
fn stale_flows(config: &Config, socket: &Path, version: &str) -> Option<Finding> {
    if !keeps_stale_flows(version) {
        return None;
    }
    let mut services = Vec::new();
    for unit in config.own_units() {
        if matches!(&unit.control, UnitControl::Compose(compose) if docker_socket(compose).as_deref() == Some(socket)) {
            services.extend(remarks(config, unit).unwrap_or_default().udp_publishers);
        }
    }
    (!services.is_empty()).then(|| {
        DOCKER.warning(
            format!(
                "Docker {version} keeps stale UDP flows. After a move, a phone that keeps sending to a published UDP port \
                 of {} is not answered, or is seen with Docker's address.",
                words::list(&services)
            ),
            format!("Install Docker {FIRST_FLUSHING_VERSION} or later, or use `network_mode: host`."),
        )
    })
}

fn keeps_stale_flows(version: &str) -> bool {
    let major = version.split('.').next().and_then(|major| major.parse::<u32>().ok());
    major.is_some_and(|major| major < FIRST_FLUSHING_VERSION)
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_docker_before_23_keeps_stale_flows() {
        let versions = ["20.10.24+dfsg1", "23.0.0", "28.5.1", "dev"];
        assert_eq!(versions.map(keeps_stale_flows), [true, false, false, false]);
    }
}
