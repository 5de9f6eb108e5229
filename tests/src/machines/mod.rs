//! Three containers that boot like machines, with systemd, D-Bus and Holdfast's service units as they are shipped. They
//! test what the lab's plain processes cannot: how the daemons behave under systemd, and PBX units that are systemd
//! services.

mod distance;
mod image;
mod machine;

use std::fs;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::Value;

pub use distance::Distance;
pub use image::{extend as extend_image, suite};
pub use machine::Machine;

use crate::clock::wait_for;
use crate::lab::{cluster_status, mounts, netns::Netns, options::find_binaries};
use crate::process::{self, run_ok};

const LIMIT: Duration = Duration::from_secs(30);
const BOOT_LIMIT: Duration = Duration::from_secs(120);
const DIRECTORIES: &str = "/var/tmp";
const PREFIX: &str = "holdfast-machines-";
const NODES: [&str; 3] = ["n1", "n2", "n3"];
const ADDRESSES: [&str; 3] = ["10.91.0.1", "10.91.0.2", "10.91.0.3"];
const VIP: &str = "10.91.0.10";

/// Builds the Debian package from the binaries under test, unless `HOLDFAST_PACKAGE` names one.
pub fn build_package(package: &Path) -> Result<()> {
    if let Some(given) = std::env::var_os("HOLDFAST_PACKAGE").filter(|it| !it.is_empty()) {
        return fs::copy(given, package).map(drop).context("copying HOLDFAST_PACKAGE");
    }
    // Tests run in their package's directory.
    let mut command = Command::new("../scripts/package.sh");
    // The best compression of unoptimised binaries would take longer than booting the machines.
    command.env("DPKG_DEB_COMPRESSOR_LEVEL", "1");
    run_ok(command.arg(find_binaries(None)?).arg(package), BOOT_LIMIT).map(drop)
}

/// Three machines and their switch. Dropping the value kills the machines and removes everything.
pub struct Machines {
    dir: PathBuf,
    /// The name of the network namespace that contains the switch.
    switch: String,
    addresses: [&'static str; 3],
    vip: &'static str,
    machines: Vec<Machine>,
}

impl Machines {
    /// Boots three machines that run a cluster. `configuration` is appended to each node's configuration file. `units`
    /// holds the names and contents of systemd unit files, which are installed but not enabled.
    pub fn boot(configuration: &str, units: &[(&str, &str)]) -> Result<Self> {
        let machines = Self::prepare(ADDRESSES, VIP, [image::prepare; 3])?;
        let files = machines.make_configuration()?;
        let package = machines.dir.join("holdfast.deb");
        build_package(&package)?;
        for machine in &machines.machines {
            machine.install(&package, &files.join(machine.name()), configuration, units)?;
        }
        machines.power_on(0..NODES.len())?;
        Ok(machines)
    }

    /// Boots three machines without Holdfast, on a private /24 network. An address outside the first one's network
    /// gets a network of its own, and the switch routes between them.
    pub fn boot_empty(addresses: [&'static str; 3], vip: &'static str) -> Result<Self> {
        let machines = Self::prepare(addresses, vip, [image::prepare; 3])?;
        machines.power_on(0..NODES.len())?;
        Ok(machines)
    }

    /// Like `boot_empty`, with Docker and the packages of the Kamailio profile.
    pub fn boot_with_pbx(addresses: [&'static str; 3], vip: &'static str) -> Result<Self> {
        let machines = Self::prepare(addresses, vip, [image::prepare_with_pbx; 3])?;
        machines.power_on(0..NODES.len())?;
        Ok(machines)
    }

    /// Like `boot_empty`, with Asterisk and MariaDB on the first two machines.
    pub fn boot_with_asterisk(addresses: [&'static str; 3], vip: &'static str) -> Result<Self> {
        let machines = Self::prepare(
            addresses,
            vip,
            [
                image::prepare_with_asterisk,
                image::prepare_with_asterisk,
                image::prepare,
            ],
        )?;
        machines.power_on(0..NODES.len())?;
        Ok(machines)
    }

    /// Like `boot_empty`, with Asterisk and MariaDB on all machines. `equip` gets each machine before it boots.
    pub fn boot_equipped(
        addresses: [&'static str; 3],
        vip: &'static str,
        equip: impl Fn(&Machine) -> Result<()>,
    ) -> Result<Self> {
        let machines = Self::prepare(addresses, vip, [image::prepare_with_asterisk; 3])?;
        machines.machines.iter().try_for_each(equip)?;
        machines.power_on(0..NODES.len())?;
        Ok(machines)
    }

    /// Like `boot_equipped`, with what FreeSWITCH needs instead of Asterisk.
    pub fn boot_for_freeswitch(
        addresses: [&'static str; 3],
        vip: &'static str,
        equip: impl Fn(&Machine) -> Result<()>,
    ) -> Result<Self> {
        let machines = Self::prepare(addresses, vip, [image::prepare_for_freeswitch; 3])?;
        machines.machines.iter().try_for_each(equip)?;
        machines.power_on(0..NODES.len())?;
        Ok(machines)
    }

    /// Returns the network namespace of the switch, which has the address .254.
    pub fn switch_netns(&self) -> Netns {
        Netns::named(&self.switch)
    }

    /// Pulls a machine's network cable, or plugs it in.
    pub fn set_link(&self, name: &str, is_up: bool) -> Result<()> {
        let number = NODES
            .iter()
            .position(|node| *node == name)
            .with_context(|| format!("there is no machine {name}"))?;
        self.switch(&[
            "link",
            "set",
            &format!("port{number}"),
            if is_up { "up" } else { "down" },
        ])
    }

    /// Boots a machine that has gone down.
    pub fn boot_again(&mut self, name: &str) -> Result<()> {
        self.power_cycle(name)
    }

    /// Kills a machine after disconnecting it, so that its peers hear nothing more.
    pub fn power_off(&self, name: &str) -> Result<()> {
        self.set_link(name, false)?;
        self.get(name).map(Machine::kill)
    }

    /// Kills a machine if it runs, and boots it.
    pub fn power_cycle(&self, name: &str) -> Result<()> {
        let number = NODES.iter().position(|node| *node == name);
        let number = number.with_context(|| format!("there is no machine {name}"))?;
        self.machines[number].kill();
        // The kernel removes the old link eventually, so it may be gone already.
        let _ = self.switch(&["link", "del", &format!("port{number}")]);
        self.power_on(number..number + 1)
    }

    /// Pings the VIP once from the switch, which is a fourth host on the network.
    pub fn ping_vip(&self) -> Result<()> {
        ip(&["netns", "exec", &self.switch, "ping", "-c", "1", "-W", "1", self.vip])
    }

    fn prepare(addresses: [&'static str; 3], vip: &'static str, images: [fn() -> Result<PathBuf>; 3]) -> Result<Self> {
        ensure!(rustix::process::geteuid().is_root(), "booting containers requires root");
        sweep();

        let dir = tempfile::Builder::new().prefix(PREFIX).tempdir_in(DIRECTORIES)?.keep();
        process::own(&dir)?;
        let id = dir.file_name().map(|name| name.to_string_lossy().replace(PREFIX, ""));
        let mut machines = Self {
            switch: format!("hf-m-{}", id.context("the directory has no name")?),
            dir,
            addresses,
            vip,
            machines: Vec::new(),
        };
        machines.make_switch()?;
        for (name, image) in NODES.into_iter().zip(images) {
            let machine = Machine::prepare(&machines.dir.join(name), name, &image()?)?;
            machines.machines.push(machine);
        }
        Ok(machines)
    }

    fn power_on(&self, numbers: Range<usize>) -> Result<()> {
        for number in numbers.clone() {
            self.machines[number].boot()?;
            self.plug(number)?;
        }
        for machine in &self.machines[numbers] {
            wait_for(&format!("{} to boot", machine.name()), BOOT_LIMIT, || {
                // A query early in the boot may block for as long as the whole boot may take, so it has a timeout.
                let state = machine.try_run("timeout 5 systemctl is-system-running || true")?;
                anyhow::ensure!(
                    matches!(state.as_str(), "running" | "degraded"),
                    "its state is {state:?}"
                );
                Ok(Some(()))
            })?;
        }
        Ok(())
    }

    pub fn all(&self) -> &[Machine] {
        &self.machines
    }

    pub fn get(&self, name: &str) -> Result<&Machine> {
        let found = self.machines.iter().find(|machine| machine.name() == name);
        found.with_context(|| format!("there is no machine {name}"))
    }

    pub fn vip(&self) -> &'static str {
        self.vip
    }

    /// Returns the cluster status from the first machine that answers.
    pub fn status(&self) -> Result<Value> {
        let mut last = None;
        for machine in &self.machines {
            match machine.try_run("holdfast status --json") {
                Ok(said) => return Ok(serde_json::from_str(&said)?),
                Err(error) => last = Some(error),
            }
        }
        Err(last.context("there are machines")?)
    }

    /// Waits until a node other than `former` is active and holds the VIP, and its first PBX unit is healthy.
    pub fn wait_active_other_than(&self, former: &str) -> Result<&Machine> {
        wait_for("another active machine with a healthy PBX", BOOT_LIMIT, || {
            let status = self.status()?;
            let Some(name) = status["active"].as_str().filter(|name| *name != former) else {
                return Ok(None);
            };
            let well = cluster_status::entry(&status, name)["vip"] == true
                && cluster_status::unit_is(&status, name, "healthy");
            Ok(well.then_some(self.get(name)?))
        })
    }

    fn make_switch(&self) -> Result<()> {
        ip(&["netns", "add", &self.switch])?;
        self.switch(&["link", "add", "br0", "address", "02:00:00:00:00:fe", "type", "bridge"])?;
        self.switch(&["addr", "add", &format!("{}/24", self.gateway(0)), "dev", "br0"])?;
        self.switch(&["link", "set", "br0", "up"])
    }

    fn gateway(&self, number: usize) -> String {
        self.addresses[number]
            .trim_end_matches(|it: char| it.is_ascii_digit())
            .to_owned()
            + "254"
    }

    /// Creates the machine's network interface, connects it to the switch and assigns its address.
    fn plug(&self, number: usize) -> Result<()> {
        let (machine, port) = (&self.machines[number], format!("port{number}"));
        let init = machine.init()?.to_string();
        // Like a real server, a machine keeps its MAC address when it boots again.
        let mac_address = format!("02:48:46:ff:00:0{number}");
        let peer = ["peer", "name", "eth0", "address", &mac_address, "netns", &init];
        self.switch(&[&["link", "add", &port, "type", "veth"], &peer[..]].concat())?;
        if self.gateway(number) == self.gateway(0) {
            self.switch(&["link", "set", &port, "master", "br0", "up"])?;
        } else {
            self.switch(&["addr", "add", &format!("{}/24", self.gateway(number)), "dev", &port])?;
            self.switch(&["link", "set", &port, "up"])?;
        }
        machine.try_run_early(&[
            "ip",
            "addr",
            "add",
            &format!("{}/24", self.addresses[number]),
            "dev",
            "eth0",
        ])?;
        machine.try_run_early(&["ip", "link", "set", "eth0", "up"])?;
        if (1..NODES.len()).any(|it| self.gateway(it) != self.gateway(0)) {
            self.switch_netns()
                .run(|| Ok(fs::write("/proc/sys/net/ipv4/ip_forward", "1")?))?;
            machine.try_run_early(&["ip", "route", "add", "default", "via", &self.gateway(number)])?;
        }
        Ok(())
    }

    fn switch(&self, words: &[&str]) -> Result<()> {
        ip(&[&["-n", &self.switch], words].concat())
    }

    fn make_configuration(&self) -> Result<PathBuf> {
        let out = self.dir.join("configuration");
        let mut command = Command::new(find_binaries(None)?.join("holdfast"));
        command
            .args(["init", "--cluster", "booted", "--vip", &format!("{VIP}/24"), "--out"])
            .arg(&out);
        for (number, name) in NODES.into_iter().enumerate() {
            command.args(["--node", &format!("{name}={}", self.addresses[number])]);
        }
        run_ok(&mut command, LIMIT)?;
        Ok(out)
    }
}

impl Drop for Machines {
    fn drop(&mut self) {
        if std::thread::panicking() {
            for machine in &self.machines {
                let log = machine.try_run("journalctl --no-pager -n 40 -u holdfast -u vip-agent -u pbx");
                eprintln!(
                    "{}:\n{}",
                    machine.name(),
                    log.unwrap_or_else(|error| format!("{error:#}"))
                );
            }
        }
        for machine in &self.machines {
            machine.kill();
        }
        remove(&self.dir, &self.switch);
    }
}

fn ip(words: &[&str]) -> Result<()> {
    run_ok(Command::new("ip").args(words), LIMIT).map(drop)
}

fn remove(dir: &Path, switch: &str) {
    let removed = mounts::remove_below(dir, LIMIT).and_then(|()| Ok(fs::remove_dir_all(dir)?));
    let gone = ip(&["netns", "del", switch]);
    for error in [removed.err(), gone.err()].into_iter().flatten() {
        eprintln!("removing {}: {error:#}", dir.display());
    }
}

/// Removes the machines that dead test processes left behind.
pub fn sweep() {
    let Ok(entries) = fs::read_dir(DIRECTORIES) else { return };
    for entry in entries.flatten() {
        let name = entry.file_name().to_string_lossy().into_owned();
        let Some(id) = name.strip_prefix(PREFIX) else { continue };
        if process::is_orphaned(&entry.path()) {
            NODES
                .iter()
                .for_each(|node| machine::kill_left_over(&entry.path().join(node)));
            remove(&entry.path(), &format!("hf-m-{id}"));
        }
    }
}
