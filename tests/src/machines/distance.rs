//! Delays what the switch routes to and from the third machine, without needing netem in the kernel. Those packets make a
//! detour through a TUN device, whose reader writes them back later.

use std::collections::VecDeque;
use std::fs::{self, File};
use std::io::{Read as _, Write as _};
use std::os::fd::AsRawFd as _;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use rustix::event::{PollFd, PollFlags, poll};

use super::Machines;
use crate::clock::now;

/// The link works until this value is dropped.
pub struct Distance(Arc<AtomicU64>);

impl Distance {
    /// The third machine must have a network of its own.
    pub fn add(machines: &Machines, round_trip: Duration) -> Result<Self> {
        let (device, address) = (machines.switch_netns().run(open_device)?, machines.addresses[2]);
        for command in [
            "link set far up txqueuelen 10000",
            "route add default dev far table 9",
            "rule add priority 1 iif far table main",
            "rule add priority 2 iif port2 table 9",
            &format!("rule add priority 3 iif lo to {address} table main"),
            &format!("rule add priority 4 to {address} table 9"),
        ] {
            machines.switch(&Vec::from_iter(command.split(' ')))?;
        }
        let bytes = Arc::default();
        let counter = Arc::downgrade(&bytes);
        std::thread::spawn(move || relay(&device, round_trip / 2, &counter).expect("the link relays its packets"));
        Ok(Self(bytes))
    }

    /// Returns the bytes that have crossed the link.
    pub fn bytes(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

fn open_device() -> Result<File> {
    let device = File::options().read(true).write(true).open("/dev/net/tun")?;
    let mut request = [0u8; size_of::<libc::ifreq>()];
    request[..3].copy_from_slice(b"far");
    request[libc::IFNAMSIZ..][..2].copy_from_slice(&((libc::IFF_TUN | libc::IFF_NO_PI) as u16).to_ne_bytes());
    // SAFETY: The request has the size of an `ifreq`, and outlives the call.
    let status = unsafe { libc::ioctl(device.as_raw_fd(), libc::TUNSETIFF, request.as_mut_ptr()) };
    ensure!(
        status == 0,
        "creating a TUN device: {}",
        std::io::Error::last_os_error()
    );
    for interface in fs::read_dir("/proc/sys/net/ipv4/conf")? {
        fs::write(interface?.path().join("rp_filter"), "0")?;
    }
    Ok(device)
}

fn relay(mut device: &File, delay: Duration, counter: &Weak<AtomicU64>) -> Result<()> {
    let (mut held, mut buffer) = (VecDeque::<(Instant, Vec<u8>)>::new(), [0; 2048]);
    while let Some(bytes) = counter.upgrade() {
        let wait = held.front().map_or(Duration::from_millis(100), |(due, _)| {
            due.saturating_duration_since(now())
        });
        if poll(&mut [PollFd::new(&device, PollFlags::IN)], Some(&wait.try_into()?)) == Ok(1) {
            let length = device.read(&mut buffer)?;
            bytes.fetch_add(length as u64, Ordering::Relaxed);
            held.push_back((now() + delay, buffer[..length].to_vec()));
        }
        for (_, packet) in held.drain(..held.partition_point(|(due, _)| *due <= now())) {
            device.write_all(&packet)?;
        }
    }
    Ok(())
}
