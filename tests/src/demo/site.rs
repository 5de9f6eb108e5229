//! A lab that runs the Kamailio profile, with a router and phones in front of it.

use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};

use crate::clock::{now, wait_for};
use crate::lab::router::{self, PHONES_ADDRESS, PUBLIC_ADDRESS};
use crate::lab::{Lab, LabOptions, cluster_status, configure};
use crate::phones::{Account, Call, Network, Phone, Side};
use crate::process::run_with_input;

/// The time limit for starting the PBX. The first start also creates the database.
const START_LIMIT: Duration = Duration::from_secs(180);
const SIP_LIMIT: Duration = Duration::from_secs(10);
const NEW_CALL_LIMIT: Duration = Duration::from_secs(60);
const AUDIO_LIMIT: Duration = Duration::from_secs(10);

/// Returns options for a lab whose configuration comes from `holdfast init --profile kamailio`, and which records calls.
pub fn lab_options() -> LabOptions {
    let arguments = ["--profile", "kamailio", "--public-address", &PUBLIC_ADDRESS.to_string()];
    LabOptions {
        init_arguments: arguments.map(str::to_owned).into(),
        appended: vec![("kamailio/settings.sh".into(), "export RECORD_CALLS=on".to_owned())],
        log_mib: 256,
        ..LabOptions::default()
    }
}

pub struct Site<'a> {
    pub lab: &'a Lab,
    pub phones: Network,
}

/// Two registered phones, of which the first calls the second.
pub struct Line {
    caller: Arc<Phone>,
    callee: Arc<Phone>,
}

impl<'a> Site<'a> {
    /// Adds the router to a lab that was made with `lab_options`, and waits for the PBX.
    pub fn new(lab: &'a Lab) -> Result<Self> {
        let netns = router::add(lab.id()).context("adding the router")?;
        let site = Self {
            lab,
            phones: Network::new(netns, PHONES_ADDRESS, PUBLIC_ADDRESS),
        };
        site.wait_healthy()?;
        Ok(site)
    }

    /// Waits until all units of the active node are healthy, and returns that node's name.
    pub fn wait_healthy(&self) -> Result<String> {
        wait_for("a healthy PBX", START_LIMIT, || {
            let view = self.lab.status()?;
            let active = cluster_status::active(&view).context("no node is active")?;
            let units = &cluster_status::entry(&view, active)["units"];
            let is_healthy = |unit: &serde_json::Value| unit["state"] == "healthy";
            let healthy = units
                .as_array()
                .is_some_and(|units| !units.is_empty() && units.iter().all(is_healthy));
            ensure!(healthy, "the units of {active} are {units}");
            Ok(Some(active.to_owned()))
        })
    }

    /// Waits until the PBX is healthy and both standbys could take over, and returns the active node's name.
    pub fn wait_redundant(&self) -> Result<String> {
        self.lab.wait_all_up_to_date(START_LIMIT)?;
        let active = self.wait_healthy()?;
        wait_for("two ready standbys", START_LIMIT, || {
            let view = self.lab.status()?;
            ensure!(cluster_status::is_redundant(&view, &active), "{}", view["nodes"]);
            Ok(Some(()))
        })?;
        Ok(active)
    }

    /// Adds subscribers as an operator does, with the profile's script on the active node.
    pub fn add_subscribers(&self, accounts: &[Account]) -> Result<()> {
        let active = self.wait_healthy()?;
        let script = configure::conf(self.lab.dir())
            .join(&active)
            .join("kamailio/add-subscribers.sh");
        let rows: String = accounts
            .iter()
            .map(|account| [&account.name, ",", &account.password, "\n"].concat())
            .collect();
        let output = run_with_input(
            &mut self.lab.node(&active).command(script)?,
            rows.as_bytes(),
            START_LIMIT,
        )?;
        ensure!(
            output.status.success(),
            "adding subscribers: {}",
            String::from_utf8_lossy(&output.stderr)
        );
        Ok(())
    }

    /// Adds and registers the subscribers of `count` lines. Their names begin with `prefix`.
    pub fn add_lines(&self, prefix: &str, count: usize) -> Result<Vec<Line>> {
        let accounts: Vec<_> = (0..2 * count)
            .map(|number| Account::new(format!("{prefix}{number}")))
            .collect();
        self.add_subscribers(&accounts)?;
        let line = |pair: &[Account; 2]| {
            Ok(Line {
                caller: self.phones.register(pair[0].clone())?,
                callee: self.phones.register(pair[1].clone())?,
            })
        };
        accounts.as_chunks::<2>().0.iter().map(line).collect()
    }

    /// Sets up `count` calls between new subscribers, and waits until all have audio in both directions.
    pub fn start_calls(&self, count: usize) -> Result<Vec<Call>> {
        let lines = self.add_lines("phone", count)?;
        let calls = lines.iter().map(|line| self.dial(line)).collect::<Result<Vec<_>>>()?;
        let audible = count_audible(&calls);
        ensure!(
            audible == count,
            "only {audible} of {count} calls have audio before any fault"
        );
        Ok(calls)
    }

    fn dial(&self, line: &Line) -> Result<Call> {
        Call::dial(&self.phones, &line.caller, &line.callee, SIP_LIMIT).context("setting up a call")
    }

    /// Dials until a call is answered, checks its audio and ends it. Returns the time at which it was answered.
    pub fn make_new_call(&self, line: &Line) -> Result<Instant> {
        let call = wait_for("a new call", NEW_CALL_LIMIT, || self.dial(line).map(Some))?;
        let answered = now();
        ensure!(
            count_audible(std::slice::from_ref(&call)) == 1,
            "a new call was answered, but has no audio"
        );
        let status = call.hang_up(Side::Caller, SIP_LIMIT)?;
        ensure!(status == 200, "the BYE of a new call was answered with {status}");
        Ok(answered)
    }
}

/// Waits until every call has new audio in both directions, or until the time limit. Returns the number of such calls.
pub fn count_audible(calls: &[Call]) -> usize {
    let since = now();
    let count = || calls.iter().filter(|call| call.has_audio_since(since)).count();
    // A timeout is not an error here. The returned count shows it.
    drop(wait_for("audio", AUDIO_LIMIT, || {
        Ok((count() == calls.len()).then_some(()))
    }));
    count()
}

/// Sends a re-INVITE in each call, alternately from the callee and from the caller.
pub fn refresh_all(calls: &[Call]) -> Result<()> {
    let sides = [Side::Callee, Side::Caller].into_iter().cycle();
    calls
        .iter()
        .zip(sides)
        .try_for_each(|(call, side)| call.refresh(side, SIP_LIMIT))
}

/// Ends the calls, alternately from the caller and from the callee. Returns the status code of each BYE's response.
pub fn hang_up_all(calls: &[Call]) -> Vec<Result<u16>> {
    let sides = [Side::Caller, Side::Callee].into_iter().cycle();
    calls
        .iter()
        .zip(sides)
        .map(|(call, side)| call.hang_up(side, SIP_LIMIT))
        .collect()
}
