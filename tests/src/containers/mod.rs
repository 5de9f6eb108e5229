//! Runs a Docker Compose unit on a lab, with one real Docker engine for each node.

pub mod engine;

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context as _, Result};
use rustix::process::Signal;

use self::engine::Engine;
use crate::lab::Lab;

const PATIENCE: Duration = Duration::from_secs(60);

pub const PORTSIP_FILE: &str = include_str!("portsip.yml");
pub const NO_COMPOSE: &str = "docker-compose is not installed (`scripts/setup.sh all`)";

pub fn compose_program() -> Option<PathBuf> {
    std::env::split_paths(&std::env::var_os("PATH")?)
        .map(|directory| directory.join("docker-compose"))
        .find(|program| program.is_file())
}

/// Returns the shipped PortSIP profile, with its paths and health probe adapted to the containers that imitate PortSIP.
pub fn portsip_unit() -> String {
    include_str!("../../../deploy/profiles/portsip/units.toml")
        .replace(
            "/opt/portsip/pbx/docker-compose-portsip-pbx.yml",
            "{dir}/pbx/compose.yml",
        )
        .replace("/etc/firewalld/services", "{dir}")
        .replace("health_sip", "health_http")
        .replace("udp:{vip}:5060", "http://127.0.0.1:8080/version")
        + "docker_socket = '{dir}/docker/docker.sock'\n"
}

/// Starts the engines and adds the unit. The lab's `PATH` must be `engine::path`. Drop the engines before the lab.
pub fn install(lab: &Lab, file: &str, unit: &str) -> Result<Vec<Engine>> {
    fs::create_dir(lab.node(&lab.wait_ready(PATIENCE)?).mnt().join("pbx"))?;
    let engines: Vec<Engine> = lab.nodes().iter().map(Engine::start).collect();
    let tree = lab.dir().join("image.tar");
    engine::write_image(&tree, "old");
    for (node, engine) in lab.nodes().iter().zip(&engines) {
        engine.wait_ready();
        // Each import gives the image a different id, although the content is the same.
        engine.docker(&format!("import {} pbx:22", tree.display()));
        fs::create_dir_all(node.dir().join("pbx/faults"))?;
        fs::write(node.dir().join("pbx/compose.yml"), file)?;
        let config = fs::read_to_string(node.files().config())? + &unit.replace("{dir}", &node.dir().to_string_lossy());
        fs::write(node.files().config(), config)?;
        node.daemon("vip-agent")
            .context("vip-agent is not running")?
            .id
            .signal(Signal::HUP)?;
    }
    Ok(engines)
}
