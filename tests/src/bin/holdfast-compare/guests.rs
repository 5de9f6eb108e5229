//! Three user-mode Linux guests, their two networks and their power switch.
//!
//! Killing a guest loses its page cache, as a power failure does. Only the phones' network is ever cut. The management
//! network carries the harness's commands, the ledger and the fencing.

use std::fs::{self, File};
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{Ipv4Addr, Shutdown, TcpListener, TcpStream};
use std::ops::Deref;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use holdfast_tests::clock::{Deadline, pause, wait_for};
use holdfast_tests::lab::netns::Netns;
use holdfast_tests::process::run_ok;
use parking_lot::{Mutex, MutexGuard};
use rustix::fs::{XattrFlags, setxattr};
use rustix::process::{Pid, Signal, kill_process, kill_process_group};
use rustix::thread::CpuSet;

use crate::image::Image;

pub(crate) const NAMES: [&str; 3] = ["n1", "n2", "n3"];
pub(crate) const VIP: Ipv4Addr = Ipv4Addr::new(10, 0, 0, 130);
pub(crate) const PHONES: Ipv4Addr = Ipv4Addr::new(10, 0, 0, 254);
/// The harness's address in the management network.
pub(crate) const HARNESS: Ipv4Addr = Ipv4Addr::new(10, 9, 0, 254);
pub(crate) const MOUNT: &str = "/var/lib/pbx";
const DISK_BYTES: u64 = 4 << 30;
const BOOT_LIMIT: Duration = Duration::from_secs(180);
const COMMAND_LIMIT: Duration = Duration::from_secs(900);
/// A fenced guest boots after this long. An earlier boot would take processor time from the failover.
const FENCED_FOR: Duration = Duration::from_secs(20);

/// Returns the address from which packets for the VIP go to this guest, whoever answers ARP.
pub(crate) fn direct_source(guest: usize) -> Ipv4Addr {
    Ipv4Addr::new(10, 0, 0, 241 + guest as u8)
}

enum Power {
    On(Child),
    Fenced { until: Deadline },
    Off,
}

pub(crate) struct Guests {
    netns: Netns,
    directory: PathBuf,
    image: Image,
    power: Mutex<[Power; 3]>,
}

/// Dropping this value removes the guests, their disks and the namespace. The power switch's thread may outlast it.
pub(crate) struct Running(Arc<Guests>);

impl Deref for Running {
    type Target = Guests;

    fn deref(&self) -> &Guests {
        &self.0
    }
}

impl Guests {
    /// Boots three guests with new disks in `directory`.
    pub(crate) fn boot(image: &Image, directory: &Path, netns: &Netns) -> Result<Running> {
        fs::create_dir_all(directory)?;
        let guests = Running(Arc::new(Self {
            netns: netns.clone(),
            directory: directory.to_owned(),
            image: image.clone(),
            power: Mutex::new([Power::Off, Power::Off, Power::Off]),
        }));
        run_ok(Command::new("ip").args(["netns", "add", netns.name()]), BOOT_LIMIT)?;
        guests.on_switch(&format!(
            "ip link add br0 up type bridge; ip address add {PHONES}/24 dev br0
            ip link add br1 up type bridge; ip address add {HARNESS}/24 dev br1"
        ))?;
        for (guest, name) in NAMES.into_iter().enumerate() {
            let (source, number) = (direct_source(guest), 131 + guest);
            guests.on_switch(&format!(
                "for net in 0 1; do ip tuntap add {name}-$net mode tap vnet_hdr; ip link set {name}-$net master br$net up; done
                ip address add {source}/32 dev br0
                ip rule add from {source} table {number}; ip route add {VIP} via 10.0.0.{number} table {number}"
            ))?;
            for disk in [guests.data_disk(guest), guests.file(guest, "local")] {
                File::create(disk)?.set_len(DISK_BYTES)?;
            }
        }
        guests.0.serve_power_switch()?;
        guests.power_on_all()?;
        for guest in 0..NAMES.len() {
            wait_for("a guest to boot", BOOT_LIMIT, || guests.run(guest, "true").map(Some))
                .with_context(|| fs::read_to_string(guests.file(guest, "console")).unwrap_or_default())?;
        }
        Ok(guests)
    }

    pub(crate) fn netns(&self) -> &Netns {
        &self.netns
    }

    fn file(&self, guest: usize, suffix: &str) -> PathBuf {
        self.directory.join(NAMES[guest]).with_extension(suffix)
    }

    pub(crate) fn data_disk(&self, guest: usize) -> PathBuf {
        self.file(guest, "data")
    }

    /// Makes each further flush of the guest's data disk take at least this long. `slow-flush.c` reads the attribute.
    pub(crate) fn set_flush_time(&self, guest: usize, time: Duration) -> Result<()> {
        let disk = self.data_disk(guest);
        let flush_us = time.as_micros().to_string();
        setxattr(&disk, "user.flush_us", flush_us.as_bytes(), XattrFlags::empty())
            .with_context(|| format!("setting an extended attribute of {}", disk.display()))
    }

    fn on_switch(&self, script: &str) -> Result<()> {
        let mut command = Command::new("sh");
        self.netns.enter(command.args(["-ec", script]))?;
        run_ok(&mut command, BOOT_LIMIT).map(drop)
    }

    /// Runs a Bash script in a guest, and returns what it has printed.
    pub(crate) fn run(&self, guest: usize, script: &str) -> Result<String> {
        let address = ([10, 9, 0, 131 + guest as u8], 7000).into();
        let connect = || Ok(TcpStream::connect_timeout(&address, Duration::from_secs(5))?);
        let mut stream = self.netns.run(connect)?;
        stream.set_read_timeout(Some(COMMAND_LIMIT))?;
        // A guest that is fenced meanwhile closes nothing, but resets a keepalive after its boot.
        rustix::net::sockopt::set_socket_keepalive(&stream, true)?;
        rustix::net::sockopt::set_tcp_keepidle(&stream, Duration::from_secs(5))?;
        rustix::net::sockopt::set_tcp_keepintvl(&stream, Duration::from_secs(5))?;
        writeln!(stream, "(set -e\n{script}\n) 2>&1 </dev/null; echo \"exit $?\"")?;
        stream.shutdown(Shutdown::Write)?;
        let mut output = Vec::new();
        stream.read_to_end(&mut output)?;
        let output = String::from_utf8_lossy(&output);
        match output.strip_suffix("exit 0\n") {
            Some(printed) => Ok(printed.trim().to_owned()),
            None => bail!("on {}, `{script:.200}` failed:\n{output}", NAMES[guest]),
        }
    }

    /// The guest keeps its carrier, as behind a broken switch port.
    pub(crate) fn set_link(&self, guest: usize, works: bool) -> Result<()> {
        let master = if works { "master br0" } else { "nomaster" };
        self.on_switch(&format!("ip link set {}-0 {master}", NAMES[guest]))
    }

    fn power(&self) -> MutexGuard<'_, [Power; 3]> {
        self.power.lock()
    }

    pub(crate) fn power_off(&self, guest: usize) {
        switch_off(&mut self.power()[guest], Power::Off);
    }

    pub(crate) fn power_on_all(&self) -> Result<()> {
        self.power_on_if(|power| !matches!(power, Power::On(_)))
    }

    /// Stops or continues the guest's kernel. Its clocks keep running.
    pub(crate) fn set_frozen(&self, guest: usize, is_frozen: bool) -> Result<()> {
        if let Power::On(kernel) = &self.power()[guest] {
            kill_process(
                Pid::from_child(kernel),
                if is_frozen { Signal::STOP } else { Signal::CONT },
            )?;
        }
        Ok(())
    }

    fn power_on_if(&self, is_due: impl Fn(&Power) -> bool) -> Result<()> {
        for (guest, power) in self.power().iter_mut().enumerate().filter(|(_, it)| is_due(it)) {
            *power = Power::On(self.start_kernel(guest)?);
        }
        Ok(())
    }

    fn start_kernel(&self, guest: usize) -> Result<Child> {
        let (name, file) = (NAMES[guest], |suffix| self.file(guest, suffix).display().to_string());
        let console = File::options().create(true).append(true).open(file("console"))?;
        // Each system call of a guest is a switch between two processes here, which is cheaper on one core. On two cores,
        // the third guest takes whichever is free.
        let allowed = rustix::thread::sched_getaffinity(None)?;
        let cores = Vec::from_iter(
            (0..CpuSet::MAX_CPU)
                .filter(|it| allowed.is_set(*it))
                .map(|it| it.to_string()),
        );
        let own = cores.get(guest).cloned().unwrap_or_else(|| cores.join(","));
        let mut command = Command::new("taskset");
        command.args(["--cpu-list", &own]).arg(&self.image.kernel);
        command
            .args("mem=2G seccomp=auto root=/dev/ubda rw quiet con=null con0=null,fd:1 ssl=null".split(' '))
            .arg(format!("uml_dir={}", self.directory.display()))
            .arg(format!("systemd.hostname={name}"))
            .arg(format!("ubd0={},{}", file("root"), self.image.root.display()))
            .args([format!("ubd1={}", file("data")), format!("ubd2={}", file("local"))])
            .args([0, 1].map(|net| {
                format!("vec{net}:transport=tap,ifname={name}-{net},depth=128,gro=1,mac=02:00:00:00:0{net}:0{guest}")
            }))
            .env("LD_PRELOAD", &self.image.slow_flush)
            .stdin(Stdio::null())
            .stdout(console.try_clone()?)
            .stderr(console)
            .process_group(0);
        self.netns.enter(&mut command)?;
        command.spawn().context("starting user-mode Linux")
    }

    /// Answers `fence_power` for as long as the guests exist.
    fn serve_power_switch(self: &Arc<Self>) -> Result<()> {
        let listener = self.netns.run(|| Ok(TcpListener::bind((HARNESS, 7001))?))?;
        listener.set_nonblocking(true)?;
        let guests = Arc::downgrade(self);
        std::thread::spawn(move || {
            while let Some(guests) = guests.upgrade() {
                let fenced = listener.accept().map_or(Ok(()), |(stream, _)| guests.fence(&stream));
                let booted = guests.power_on_if(|it| matches!(it, Power::Fenced { until } if until.passed()));
                if let Err(error) = fenced.and(booted) {
                    eprintln!("the power switch: {error:#}");
                }
                pause(Duration::from_millis(10));
            }
        });
        Ok(())
    }

    fn fence(&self, mut stream: &TcpStream) -> Result<()> {
        let mut name = String::new();
        stream.set_read_timeout(Some(Duration::from_secs(5)))?;
        BufReader::new(stream).read_line(&mut name)?;
        let guest = NAMES.iter().position(|it| *it == name.trim());
        let power = &mut self.power()[guest.with_context(|| format!("there is no guest {name:?}"))?];
        if !matches!(power, Power::Off) {
            let until = Deadline::after(FENCED_FOR);
            switch_off(power, Power::Fenced { until });
        }
        Ok(stream.write_all(b"off\n")?)
    }
}

fn switch_off(power: &mut Power, next: Power) {
    if let Power::On(mut kernel) = std::mem::replace(power, next) {
        // The kernel may have ended already. Its other processes end with it.
        let _ = kill_process_group(Pid::from_child(&kernel), Signal::KILL);
        let _ = kernel.wait();
    }
}

/// Ends the guests in this namespace, and removes it and their disks.
pub(crate) fn remove(netns: &Netns, directory: &Path) -> Result<()> {
    if netns.exists() {
        netns.kill_all(BOOT_LIMIT, || {})?;
        run_ok(Command::new("ip").args(["netns", "del", netns.name()]), BOOT_LIMIT)?;
    }
    if directory.exists() {
        fs::remove_dir_all(directory)?;
    }
    Ok(())
}

impl Drop for Running {
    fn drop(&mut self) {
        (0..NAMES.len()).for_each(|guest| self.power_off(guest));
        if let Err(error) = remove(&self.netns, &self.directory) {
            eprintln!("removing the guests: {error:#}");
        }
    }
}
