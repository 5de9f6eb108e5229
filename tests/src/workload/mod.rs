//! An imitation of a PBX, and the checks that everything acknowledged to it has survived.
//!
//! `service` defines the units: PostgreSQL, and the `writers` of recordings, records and a log. The writers note each
//! acknowledgement in the `ledger`, and a `client` commits through the VIP. The `sampler` watches for two active nodes.
//! `verify` compares all that with the data that the cluster holds.

pub mod client;
pub mod ledger;
pub mod messages;
pub mod nats;
pub mod pattern;
pub mod postgresql;
pub mod relay;
pub mod sampler;
pub mod service;
pub mod verify;
pub mod writers;

use std::time::Duration;

use anyhow::{Result, bail};

use crate::clock::wait_for;
use crate::lab::Lab;
use crate::process::{run_ok, show};
use client::{Endpoint, psql};

pub const FAILOVER_LIMIT: Duration = Duration::from_secs(40);
pub const CATCH_UP_LIMIT: Duration = Duration::from_secs(60);
/// The time limit for the first start, which includes creating the database.
const FIRST_START_LIMIT: Duration = Duration::from_secs(120);

/// Waits until PostgreSQL has created its database on the mount and answers through the VIP, and creates the client's
/// table. Returns the endpoint for the client.
pub fn prepare_database(lab: &Lab) -> Result<Endpoint> {
    let endpoint = Endpoint::of(lab);
    wait_for("PostgreSQL behind the VIP", FIRST_START_LIMIT, || {
        let mut create = psql(&endpoint)?;
        create.args(["-c", "CREATE TABLE IF NOT EXISTS demo (number bigint PRIMARY KEY)"]);
        run_ok(&mut create, Duration::from_secs(10)).map(Some)
    })?;
    lab.wait_all_up_to_date(CATCH_UP_LIMIT)?;
    Ok(endpoint)
}

/// Checks for the programs that the workload needs in addition to those of the lab.
pub fn preflight() -> Result<()> {
    postgresql::programs()?;
    for program in ["setpriv", "unshare"] {
        let mut probe = std::process::Command::new(program);
        probe.arg("--version");
        if let Err(error) = run_ok(&mut probe, Duration::from_secs(5)) {
            bail!(
                "{} does not work here; install the package util-linux ({error:#})",
                show(&probe)
            );
        }
    }
    Ok(())
}
