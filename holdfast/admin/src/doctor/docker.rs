//! Checks the Docker engine and Compose. Only an engine that a compose unit uses is contacted.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use holdfast_config::{Config, UnitControl};
use holdfast_host::preflight::{docker_socket, find_program};
use holdfast_logging::escape;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::UnixStream;
use tokio::process::Command;

use super::finding::{Check, Finding};
use super::program;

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
    let Some(first) = sockets.first() else {
        let state = if find_program("docker").is_some() {
            "installed"
        } else {
            "not installed"
        };
        return vec![DOCKER.skipped(
            format!("Docker is {state}. Only compose units need it, and there are none."),
            "",
        )];
    };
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
    findings.push(compose(first).await);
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

/// Tries the two programs in the order in which vip-agent does.
async fn compose(socket: &Path) -> Finding {
    for (name, arguments) in [
        ("docker", &["compose", "version"][..]),
        ("docker-compose", &["version"]),
    ] {
        let Some(path) = find_program(name) else { continue };
        let mut command = Command::new(path);
        command
            .args(arguments)
            .env("DOCKER_HOST", format!("unix://{}", socket.display()));
        if let Some(output) = program::run(&mut command)
            .await
            .ok()
            .filter(|output| output.status.success())
        {
            let version = String::from_utf8_lossy(&output.stdout);
            return DOCKER.ok(format!(
                "Compose is installed: {}.",
                version.lines().next().unwrap_or(name)
            ));
        }
    }
    DOCKER.failed(
        "Neither `docker compose` nor `docker-compose` works.",
        "Install the package docker-compose-plugin, docker-compose-v2 or docker-compose.",
    )
}
