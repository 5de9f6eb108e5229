//! `holdfast pbx restart NAME`: restarts one *part* of the PBX, which is a unit or a compose service, and waits for it.
//! A part's *path* is `UNIT` or `UNIT/SERVICE`.

use std::time::Duration;

use holdfast_health::status::Key;
use holdfast_health::status::view::Cluster;
use holdfast_proto::UnitState;
use holdfast_proto::control::{AgentReport, UnitStatus};
use holdfast_system::escape::printable;

use super::{check_images, give};
use crate::client::Daemon;
use crate::client::idle::Interrupts;
use crate::client::outcome::{State, Waiter};
use crate::client::pbx::{obstacle_to_start_of, surveyed_status};
use crate::commands::idle::WhenIdle;
use crate::error::{Error, Result};
use crate::terminal::output::say;
use crate::terminal::target::Target;

/// The command gives up when the part has been neither healthy, starting nor stopping for this long.
const STALL_MAX: Duration = Duration::from_secs(10);

pub(super) async fn run(target: &Target, name: &str, idle: &WhenIdle) -> Result<()> {
    let daemon = Daemon::connect(target.resolve()?).await?;
    let status = daemon.cluster().await?;
    let view = Cluster::of(&status);
    let path = match view.active().and_then(|node| node.agent()) {
        _ if view.in_force(Key::Stop).is_some() => Err("the PBX is stopped; run `holdfast pbx start`".to_owned()),
        None => Err("no active node runs the PBX; see `holdfast status`".to_owned()),
        Some(agent) => resolve(agent, name),
    };
    let path = path.map_err(|why| Error::NotRestarted { why })?;
    check_images(&status, &format!("{path}/"))?;
    let mut all = view.active().and_then(|node| node.agent()).into_iter().flat_map(parts);
    let is_non_critical =
        all.any(|(other, part)| part.non_critical && (other == path || path.starts_with(&format!("{other}/"))));
    // Restarting a non-critical part needs no warning about calls, but `--when-idle` still applies.
    if idle.when_idle || !is_non_critical {
        idle.wait(target, &format!("pbx restart {path}"), Interrupts::Active)
            .await?;
    }
    // Check again on a fresh status. The wait may have been long, and a package update may have only just ended.
    let status = surveyed_status(&Daemon::connect(target.resolve()?).await?).await?;
    check_images(&status, &format!("{path}/"))?;
    if let Some(why) = obstacle_to_start_of(&Cluster::of(&status), &path) {
        return Err(Error::NotRestarted { why: printable(&why) });
    }
    let key = Key::RestartPart(&path);
    let (_, given) = give(target, &[(key, true)]).await?;
    let judge = |cluster: &Cluster<'_>| has_restarted(cluster, &path, key.revision(&given));
    match Waiter::for_start(STALL_MAX).run(&target.resolve()?, &say, judge).await {
        Err(Error::NotReached { why }) => Err(Error::NotCarriedOut { why }),
        waited => waited,
    }
}

/// Returns every unit, and every service as `UNIT/SERVICE`.
fn parts(agent: &AgentReport) -> impl Iterator<Item = (String, &UnitStatus)> {
    agent.units.iter().flat_map(|unit| {
        let services = unit
            .services
            .iter()
            .map(|service| (format!("{}/{}", unit.name, service.name), service));
        [(unit.name.clone(), unit)].into_iter().chain(services)
    })
}

/// Returns the path of the part that `name` means. The name of a unit takes precedence over that of a service.
fn resolve(agent: &AgentReport, name: &str) -> std::result::Result<String, String> {
    let all: Vec<String> = parts(agent).map(|(path, _)| path).collect();
    let named: Vec<String> = parts(agent)
        .filter(|(_, part)| part.name == name)
        .map(|(path, _)| path)
        .collect();
    match named.as_slice() {
        _ if all.iter().any(|path| path == name) => Ok(name.to_owned()),
        _ if all.is_empty() => Err("the configuration has no [[unit]]".to_owned()),
        [path] => Ok(path.clone()),
        [] => Err(format!(
            "there is no unit or service {name:?}; expected one of {}",
            all.join(", ")
        )),
        several => Err(format!(
            "several services are named {name:?}; choose {}",
            several.join(" or ")
        )),
    }
}

/// Returns the progress of the restart. The part's state counts only once the active node's agent has acted on the
/// order with this `revision`.
fn has_restarted(cluster: &Cluster<'_>, path: &str, revision: u64) -> State {
    let agent = (cluster.active().and_then(|node| node.agent()))
        .filter(|agent| agent.part_restarts.get(path) >= Some(&revision));
    let Some((_, part)) = agent.and_then(|agent| parts(agent).find(|(other, _)| other == path)) else {
        return State::Stalled(format!("the active node has not restarted {path}"));
    };
    let detail = Some(part.detail.as_str()).filter(|text| !text.is_empty());
    let why = format!("{path} is not healthy: {}", detail.unwrap_or(part.state().name()));
    match part.state() {
        UnitState::Healthy => State::Good(format!("{path} was restarted and is running.")),
        UnitState::Failed => State::Failed(why),
        state if state.is_starting_or_stopping() => State::Starting(format!("{path} is {}", state.name())),
        _ => State::Stalled(why),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_must_mean_exactly_one_part() {
        let part = |name: &str| UnitStatus {
            name: name.into(),
            ..UnitStatus::default()
        };
        let unit = |name, services: [&str; 2]| UnitStatus {
            services: services.map(part).into(),
            ..part(name)
        };
        let agent = AgentReport {
            units: vec![unit("pbx", ["database", "gateway"]), unit("im", ["database", "im"])],
            ..AgentReport::default()
        };
        for (name, path) in [("gateway", "pbx/gateway"), ("im", "im"), ("im/im", "im/im")] {
            assert_eq!(resolve(&agent, name).unwrap(), path);
        }
        assert!(
            resolve(&agent, "database")
                .unwrap_err()
                .ends_with("pbx/database or im/database")
        );
        assert!(resolve(&agent, "").unwrap_err().contains("pbx/gateway"));
    }
}
