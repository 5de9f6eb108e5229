//! The faults, and the end of each. They are the same for every contender.

use std::fs::File;
use std::os::unix::fs::FileExt as _;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use clap::ValueEnum;
use holdfast_tests::clock::{pause, wait_for};
use serde::{Deserialize, Serialize};

use crate::guests::{MOUNT, NAMES};
use crate::ledger::{self, RECORD_BYTES};
use crate::site::Site;

const SWITCH_OUTAGE: Duration = Duration::from_secs(10);

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Fault {
    /// Shows what the other rows would be if their fault cost nothing.
    None,
    PowerFailure,
    CutLink,
    FrozenGuest,
    HungPbx,
    HungKamailio,
    SwitchOutage,
    PlannedMove,
    FullDisk,
    CorruptedBlock,
}

impl Fault {
    pub(crate) fn title(self) -> &'static str {
        match self {
            Self::None => "No fault",
            Self::PowerFailure => "Power failure",
            Self::CutLink => "Cut link",
            Self::FrozenGuest => "Frozen guest",
            Self::HungPbx => "Hung PBX",
            Self::HungKamailio => "Hung Kamailio",
            Self::SwitchOutage => "Switch outage of 10 s",
            Self::PlannedMove => "Planned move",
            Self::FullDisk => "Full disk",
            Self::CorruptedBlock => "Corrupted block",
        }
    }

    pub(crate) fn runs(self) -> u32 {
        match self {
            Self::PowerFailure | Self::CutLink => 3,
            _ => 1,
        }
    }

    /// Returns once the fault is there. An outage of the switch and a planned move are over by then.
    pub(crate) fn cause(self, site: &Site, server: usize) -> Result<()> {
        let guests = &site.guests;
        let set_all_links = |works| (0..NAMES.len()).try_for_each(|guest| guests.set_link(guest, works));
        match self {
            Self::None => {}
            Self::PowerFailure => guests.power_off(server),
            Self::CutLink => guests.set_link(server, false)?,
            Self::FrozenGuest => guests.set_frozen(server, true)?,
            Self::HungPbx => hang(site, server, "kamailio|rtpengine")?,
            Self::HungKamailio => hang(site, server, "kamailio")?,
            Self::SwitchOutage => {
                set_all_links(false)?;
                pause(SWITCH_OUTAGE);
                set_all_links(true)?;
            }
            Self::PlannedMove => drop(
                site.contender
                    .step(guests, server, &format!("move {}", NAMES[1 - server]))?,
            ),
            Self::FullDisk => fill(site, server)?,
            Self::CorruptedBlock => corrupt(site, server)?,
        }
        Ok(())
    }

    /// Removes the fault's cause. Nothing here touches the cluster software.
    pub(crate) fn end(self, site: &Site, server: usize) -> Result<()> {
        let guests = &site.guests;
        match self {
            Self::CutLink => guests.set_link(server, true)?,
            Self::FrozenGuest => guests.set_frozen(server, false)?,
            // The guest may have been fenced, and the processes killed.
            Self::HungPbx | Self::HungKamailio => drop(guests.run(server, "pkill --full 'holdfast-compare hang'")),
            Self::FullDisk => {
                for (guest, volume) in volumes(site) {
                    guests.run(
                        guest,
                        &format!("rm -f {volume}/ballast; rm -rf {MOUNT}/recordings/filler || true"),
                    )?;
                }
            }
            Self::None | Self::PowerFailure | Self::SwitchOutage | Self::PlannedMove | Self::CorruptedBlock => {}
        }
        guests.power_on_all()
    }
}

/// Hangs the programs whose names match the pattern.
fn hang(site: &Site, server: usize, pattern: &str) -> Result<()> {
    let script = format!(
        "rm -f /run/hang
        setsid /opt/compare/holdfast-compare hang $(pgrep --exact '{pattern}') >/run/hang 2>&1 &
        until [[ -s /run/hang ]]; do sleep 0.1; done
        cat /run/hang"
    );
    let printed = site.guests.run(server, &script)?;
    ensure!(printed == "stopped", "{printed}");
    Ok(())
}

fn volumes(site: &Site) -> impl Iterator<Item = (usize, String)> {
    let of = |guest| Some((guest, site.contender.step(&site.guests, guest, "volume").ok()?));
    (0..NAMES.len()).filter_map(of).filter(|(_, volume)| !volume.is_empty())
}

/// Adds recordings until the file system refuses one. To save time, all but the last 256 MiB are only allocated.
fn fill(site: &Site, server: usize) -> Result<()> {
    let free_mib: u64 = (site.guests.run(
        server,
        &format!("df --block-size 1M --output=avail {MOUNT}/recordings | tail -n 1"),
    )?)
    .parse()?;
    for (guest, volume) in volumes(site) {
        let mib = free_mib.saturating_sub(256);
        site.guests
            .run(guest, &format!("fallocate --length {mib}M {volume}/ballast"))?;
    }
    let record = format!(
        "mkdir {MOUNT}/recordings/filler; cd $_; for size in 4M 64K; do
            while dd if=/dev/urandom of=$SRANDOM.wav bs=$size count=1 conv=fsync status=none; do :; done
        done"
    );
    let refusal = site.guests.run(server, &record)?;
    ensure!(!refusal.is_empty(), "no recording was refused");
    Ok(())
}

/// Returns the second synced record that the server's writer has written, and the offsets of its intact copies on that disk.
fn find_record(site: &Site, server: usize) -> Result<(Vec<u8>, Vec<u64>)> {
    let records = site.observer.seen().records.clone();
    let file = records.keys().find(|it| ledger::is_synced(it));
    let record = ledger::record(file.context("the ledger has no synced file")?, 1);
    site.guests.run(server, "sync")?;
    let disk = File::open(site.guests.data_disk(server))?;
    let (mut chunk, mut offsets) = (vec![0; 1 << 20], Vec::new());
    for start in (0..disk.metadata()?.len()).step_by(chunk.len()) {
        disk.read_exact_at(&mut chunk, start)?;
        let blocks = (start..).step_by(RECORD_BYTES).zip(chunk.chunks(RECORD_BYTES));
        offsets.extend(blocks.filter(|(_, block)| *block == record).map(|(offset, _)| offset));
    }
    Ok((record, offsets))
}

/// Changes one bit of a synced record on the server's disk, as a failing disk would.
fn corrupt(site: &Site, server: usize) -> Result<()> {
    let (record, offsets) = find_record(site, server)?;
    ensure!(
        !offsets.is_empty(),
        "the record is not on the disk of {}",
        NAMES[server]
    );
    let disk = File::options().write(true).open(site.guests.data_disk(server))?;
    Ok(offsets
        .into_iter()
        .try_for_each(|it| disk.write_all_at(&[record[0] ^ 1], it))?)
}

/// A correct read proves nothing if a cache or another server has answered it, so the block must be intact again too.
pub(crate) fn wait_for_repair(site: &Site, server: usize, limit: Duration) -> Result<()> {
    wait_for("the repair of the corrupted block", limit, || {
        Ok(find_record(site, server)?.1.first().map(drop))
    })
}
