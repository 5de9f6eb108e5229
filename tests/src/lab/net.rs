//! Creates the lab's network, and cuts and restores its links. Three nodes and a client, each a network namespace, are
//! connected to one switch.
//!
//! A cut drops frames without notifying the other machines. The switch has its own namespace, so that cuts are made on
//! its side of the links and peers notice them only because nothing arrives.

use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use super::names::{INTERFACE, LabId, PREFIX, machines, port};
use super::netns::Netns;
use crate::process::{run_ok, run_with_input};

pub(super) const COMMAND_LIMIT: Duration = Duration::from_secs(10);
const BRIDGE: &str = "br0";

pub(super) fn ip(words: &str) -> Result<()> {
    run_ok(Command::new("ip").args(words.split_whitespace()), COMMAND_LIMIT).map(drop)
}

/// Creates all namespaces, the bridge and the veth links. Their names are derived from the id, so `remove` finds
/// everything even after a crash halfway through.
pub fn make(id: &LabId) -> Result<()> {
    let switch = id.namespace("switch");
    ip(&format!("netns add {switch}"))?;
    ip(&format!("-n {switch} link add {BRIDGE} type bridge forward_delay 0"))?;
    ip(&format!(
        "-n {switch} addr add {}/{PREFIX} dev {BRIDGE}",
        id.address("switch")
    ))?;
    ip(&format!("-n {switch} link set {BRIDGE} up"))?;
    for machine in machines() {
        plug_in(id, machine).with_context(|| format!("creating the network of {machine}"))?;
    }
    Ok(())
}

pub(super) fn plug_in(id: &LabId, machine: &str) -> Result<()> {
    let (switch, namespace, port) = (id.namespace("switch"), id.namespace(machine), port(machine));
    ip(&format!("netns add {namespace}"))?;
    // Both ends are created directly in their namespaces, so a lab's interfaces never appear in the host's network.
    ip(&format!(
        "link add {INTERFACE} netns {namespace} type veth peer name {port} netns {switch}"
    ))?;
    ip(&format!(
        "-n {namespace} link set {INTERFACE} address {} up",
        id.hardware_text(machine)
    ))?;
    ip(&format!("-n {namespace} link set lo up"))?;
    ip(&format!(
        "-n {namespace} addr add {}/{PREFIX} dev {INTERFACE}",
        id.address(machine)
    ))?;
    ip(&format!("-n {switch} link set {port} master {BRIDGE} up"))?;
    ip(&format!(
        "-n {namespace} route add default via {}",
        id.address("switch")
    ))
}

/// Deletes the lab's namespaces, which also removes the bridge and the veth links.
pub fn remove(id: &LabId) -> Result<()> {
    for name in id.namespaces() {
        if Netns::named(&name).exists() {
            ip(&format!("netns del {name}"))?;
        }
    }
    Ok(())
}

/// Disconnects a machine by setting its switch port down.
pub fn cut(id: &LabId, machine: &str) -> Result<()> {
    ip(&format!(
        "-n {} link set {} down",
        id.namespace("switch"),
        port(machine)
    ))
}

/// Limits the rate at which a machine sends, in Mbit/s, for as long as its network interface exists.
pub fn slow_down(id: &LabId, machine: &str, mbit: u32) -> Result<()> {
    let mut shape = Command::new("tc");
    shape.args(["qdisc", "replace", "dev", INTERFACE, "root", "tbf", "rate"]);
    shape.args([&format!("{mbit}mbit"), "burst", "128kb", "latency", "200ms"]);
    Netns::named(id.namespace(machine)).enter(&mut shape)?;
    run_ok(&mut shape, COMMAND_LIMIT).context("this kernel cannot limit bandwidth (it needs CONFIG_NET_SCH_TBF)")?;
    Ok(())
}

/// Disconnects several machines from the switch in one step.
pub fn cut_together(id: &LabId, machines: &[String]) -> Result<()> {
    let machines = machines.iter().map(String::as_str);
    set_ports(id, machines, "down").context("disconnecting links")
}

fn set_ports<'a>(id: &LabId, machines: impl Iterator<Item = &'a str>, state: &str) -> Result<()> {
    let lines: String = machines
        .map(|machine| format!("link set {} {state}\n", port(machine)))
        .collect();
    let mut batch = Command::new("ip");
    batch.args(["-n", &id.namespace("switch"), "-batch", "-"]);
    let output = run_with_input(&mut batch, lines.as_bytes(), COMMAND_LIMIT)?;
    let said = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{lines}{}", said.trim());
    Ok(())
}

/// Recreates a machine's network as a reboot does, without its former connections and addresses. Otherwise, the
/// connections of a killed process would linger, and deliver the data that they could not send while the link was down.
pub fn reboot(id: &LabId, machine: &str) -> Result<()> {
    // This deletes both ends of the link. The old namespace may exist as long as its connections do, but is isolated.
    ip(&format!("-n {} link del {}", id.namespace("switch"), port(machine)))?;
    ip(&format!("netns del {}", id.namespace(machine)))?;
    plug_in(id, machine)
}

/// Makes the switch drop all frames between two machines, in both directions and including broadcasts. Other frames
/// pass.
pub fn cut_between(id: &LabId, one: &str, other: &str) -> Result<()> {
    ensure!(one != other, "a node cannot be cut from itself: {one}:{other}");
    drop_frames(id, one, other)?;
    drop_frames(id, other, one)
}

/// Adds a filter that drops the frames from `from` on the switch port of `to`. It is a classic BPF program, so the
/// kernel needs no other classifier or action module.
fn drop_frames(id: &LabId, from: &str, to: &str) -> Result<()> {
    const SHOT: u32 = 2;
    const PASS: u32 = u32::MAX;
    let (switch, port) = (Netns::named(id.namespace("switch")), port(to));
    let mut hook = Command::new("tc");
    hook.args(["qdisc", "replace", "dev", &port, "clsact"]);
    switch.enter(&mut hook)?;
    run_ok(&mut hook, COMMAND_LIMIT)?;
    let (high, low) = id.hardware(from);
    // The program compares the frame's source MAC address: four bytes at offset 6 and two at offset 10.
    let program = format!("6,32 0 0 6,21 0 3 {high},40 0 0 10,21 0 1 {low},6 0 0 {SHOT},6 0 0 {PASS}");
    let mut filter = Command::new("tc");
    filter.args([
        "filter", "add", "dev", &port, "egress", "bpf", "da", "bytecode", &program,
    ]);
    switch.enter(&mut filter)?;
    run_ok(&mut filter, COMMAND_LIMIT)
        .context("this kernel cannot drop frames between two nodes (it needs CONFIG_NET_CLS_BPF)")?;
    Ok(())
}

/// Reconnects all machines and removes all filters.
pub fn heal(id: &LabId) -> Result<()> {
    let switch = Netns::named(id.namespace("switch"));
    for machine in machines() {
        let port = port(machine);
        let mut show = Command::new("tc");
        show.args(["qdisc", "show", "dev", &port]);
        switch.enter(&mut show)?;
        if run_ok(&mut show, COMMAND_LIMIT)?.contains("clsact") {
            let mut unhook = Command::new("tc");
            unhook.args(["qdisc", "del", "dev", &port, "clsact"]);
            switch.enter(&mut unhook)?;
            run_ok(&mut unhook, COMMAND_LIMIT)?;
        }
    }
    // All ports come up in one step. Otherwise, on a busy machine, two nodes could elect a leader before the third is
    // back.
    set_ports(id, machines(), "up").context("restoring the links")
}
