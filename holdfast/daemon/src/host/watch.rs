//! Reports what is wrong with the server's own settings, and points fail2ban at the PBX's log on the active node.

use std::sync::Arc;
use std::time::Duration;

use holdfast_cluster::node::cadence::next_turn;
use holdfast_cluster::node::local::LocalNode;
use holdfast_cluster::node::peers::Peers;
use holdfast_cluster::node::sync::blocking;
use holdfast_config::Config;
use holdfast_health::catalog::{Kind, Problem};
use holdfast_setup::server::fail2ban::{Fail2ban, Jails};
use holdfast_setup::server::{databases, firewall, survey};
use parking_lot::Mutex;

use crate::agent::AgentLink;

const EVERY: Duration = Duration::from_secs(3);
/// After a failure, the call to fail2ban or the firewall is retried once in this many rounds.
const RETRY_ROUNDS: u32 = 20;
const DATABASE_ROUNDS: u32 = 10;

#[derive(Clone, Default)]
pub(crate) struct Surveyed {
    pub(crate) problems: Vec<Problem>,
    pub(crate) pbx_jails: Vec<String>,
}

#[derive(Default)]
struct Watcher {
    /// The fail2ban installation, the PBX's run (see `survey`) and the jails that were read for them. The jails are
    /// read again only if one of the first two has changed, or to retry an error.
    known: Option<(Option<Fail2ban>, Option<u64>, anyhow::Result<Jails>)>,
    /// The PBX's run (see `survey`) whose log files fail2ban has opened.
    opened: Option<u64>,
    failure: Option<String>,
    /// Describes each directory that a critical database would use on this node, and that is not replicated. The list
    /// is empty while the PBX runs here, because vip-agent watches it then.
    unreplicated: Vec<String>,
    has_tried_firewall: bool,
    rounds: u32,
}

impl Watcher {
    /// Opens the firewall for the other nodes if its rules are outdated. A failure is only logged, because the status
    /// reports a closed port as a fault of the link.
    fn update_firewall(&mut self, config: &Config) {
        let has_tried = std::mem::replace(&mut self.has_tried_firewall, firewall::is_outdated(config));
        if self.has_tried_firewall
            && (!has_tried || self.rounds == 0)
            && let Err(error) = firewall::open(config)
        {
            tracing::warn!("cannot admit the other nodes in the firewall: {error:#}");
        }
    }

    /// Checks the server's settings and fail2ban. `run` identifies the PBX's current run by the time at which it became
    /// healthy on this node. The PBX's log files exist by then.
    fn survey(&mut self, config: &Config, run: Option<u64>) -> Surveyed {
        self.rounds = (self.rounds + 1) % RETRY_ROUNDS;
        let (found, may_retry) = (Fail2ban::find(), self.rounds == 0);
        let earlier = self.known.take_if(|(before, earlier_run, jails)| {
            *before != found || *earlier_run != run || (jails.is_err() && may_retry)
        });
        let read = || {
            let mut jails = found.as_ref().map_or(Ok(Jails::default()), |fail2ban| {
                fail2ban.refresh(config).and_then(|()| fail2ban.jails())
            });
            if let (Ok(jails), Some((_, _, Ok(earlier)))) = (&mut jails, earlier.filter(|entry| entry.0 == found)) {
                jails.remember(earlier);
            }
            (found.clone(), run, jails)
        };
        let (.., jails) = &*self.known.get_or_insert_with(read);
        let mut pbx_jails = jails.as_ref().map(|jails| jails.of_pbx(config)).unwrap_or_default();
        if jails.is_ok() && (std::mem::replace(&mut self.opened, run) != run || (self.failure.is_some() && may_retry)) {
            let error = run
                .and(found.as_ref())
                .and_then(|fail2ban| fail2ban.reopen(&pbx_jails).err());
            self.failure = error.map(|error| format!("fail2ban does not read the PBX's log: {error:#}"));
        }
        pbx_jails.retain(|_| found.as_ref().is_some_and(Fail2ban::runs));
        let mut problems = survey::with_jails(config, jails);
        problems.extend(
            self.failure
                .iter()
                .map(|what| Problem::new(Kind::Fail2banNotGuarding, what)),
        );
        if run.is_some() {
            self.unreplicated.clear();
        } else if self.rounds.is_multiple_of(DATABASE_ROUNDS) {
            self.unreplicated = databases::unreplicated(config);
        }
        problems.extend(
            self.unreplicated
                .iter()
                .map(|what| Problem::new(Kind::UnitLocalData, what)),
        );
        Surveyed { problems, pbx_jails }
    }
}

pub(crate) async fn watch(
    local: Arc<LocalNode>,
    peers: Arc<Peers>,
    agent: Arc<AgentLink>,
    result: Arc<Mutex<Surveyed>>,
) {
    let mut watcher = Watcher::default();
    loop {
        let current = local.live.current();
        let run = agent
            .state()
            .report
            .as_ref()
            .map(|report| report.units_healthy_unix_ms)
            .filter(|since| *since > 0 && local.is_active());
        let survey = move || {
            watcher.update_firewall(&Config {
                cluster: current.cluster.clone(),
                ..current.config.clone()
            });
            (watcher.survey(current.file(), run), watcher)
        };
        let mut found;
        (found, watcher) = blocking(survey).await.unwrap_or_default();
        let missing = peers.client.names().into_iter().find_map(|peer| {
            let jail = peers
                .last_status(&peer)?
                .pbx_jails
                .into_iter()
                .find(|jail| !found.pbx_jails.contains(jail))?;
            Some(Problem::new(
                Kind::Fail2banNotGuarding,
                format!("fail2ban's jail {jail} runs on {peer}, but not on this node"),
            ))
        });
        found.problems.extend(missing.filter(|_| !local.config.never_serves()));
        *result.lock() = found;
        next_turn(EVERY).await;
    }
}
