//! The agent's main loop. It passes each event to the core, the state machine that makes all decisions, and carries out
//! the *duties* that the core returns, such as renewing the VIP or starting a unit.
//!
//! The loop runs on a thread of its own with real-time priority, together with the netlink socket and the connection to
//! the daemon. That thread opens no file and starts no program, so neither a disk nor a unit can delay a renewal. All
//! other work runs on the *ordinary runtime*, which is the tokio runtime of the caller of `run`.
//!
//! The *gate* is the packet filter with which the kernel silences the VIP when the lease ends. See `address::gate`.

use std::collections::{BTreeSet, VecDeque};
use std::net::IpAddr;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use vip_agent_core::reach::Input;
use vip_agent_core::{AddressEvent, BootMs, Core, Duty, Event, Policy, ReloadedUnit};

use crate::handoff;
use holdfast_config::{Config, Vip};
use holdfast_proto::control::{AgentReport, Calls};
use tokio::runtime::{Builder, Handle};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::sleep;
use tracing::{error, info, warn};

use crate::address::commands::CommandRunner;
use crate::address::connections;
use crate::address::reach::Checker;
use crate::address::vips::Vips;
use crate::clock;
use crate::daemon::exit::ExitReporter;
use crate::daemon::follow::Follower;
use crate::daemon::report::Reporter;
use crate::error::{Error, Result};
use crate::netlink::{self, Change};
use crate::notify::Notify;
use crate::pbx::reload::{Reload, Reloader};
use crate::pbx::software::Surveyor;
use crate::pbx::units::{self, ClusterView, UnitBuilder, UnitSet, Units};
use crate::realtime;
use crate::watchdog::Watchdog;

/// The gate is checked before each renewal and after each change of the network. A standby checks it this often too.
const CHECK_GATE_EVERY: Duration = Duration::from_secs(2);
/// If a shutdown cannot be completed, the agent exits this long after the stop timeouts of all units have passed.
const SHUTDOWN_SLACK: Duration = Duration::from_secs(15);

/// Resolves when the operator wants the agent to end.
pub type Shutdown = oneshot::Receiver<()>;

/// Runs the agent until `shutdown` resolves, and returns once the VIP is released and the units have stopped. SIGHUP
/// reloads the units. After SIGUSR2, it returns at once and leaves the units to the next agent.
///
/// Must be called inside a runtime, on which the units' commands and probes run.
pub async fn run(config: Config, shutdown: Shutdown) -> Result<()> {
    let config = Arc::new(config);
    let helpers = Helpers::start(&config)?;
    let socket = config.socket.clone();
    let checker = helpers.checker.clone();
    let (done, ended) = oneshot::channel();
    let thread = thread::Builder::new().name("vip".to_owned()).spawn(move || {
        // Sending fails only if the caller of `run` has stopped waiting.
        let _ = done.send(run_thread(&config, shutdown, helpers));
    });
    thread.map_err(Error::io("starting the thread that renews the VIP"))?;
    let is_finished = ended.await.unwrap_or_else(|_| {
        // The VIP expires, and what this process knew about the units is lost.
        error!("the thread that renews the VIP has panicked");
        holdfast_system::logging::flush();
        std::process::abort()
    })?;
    if is_finished {
        // Linux deletes an interface's routes with its last address. The VIPs have only just been removed, and no other
        // agent may follow, so the routes are restored here.
        checker.keep_routes().await;
        handoff::remove(&socket);
    }
    Ok(())
}

/// Runs the loop on the calling thread. Returns true if no unit is left for the next agent.
fn run_thread(config: &Config, shutdown: Shutdown, helpers: Helpers) -> Result<bool> {
    if let Err(error) = realtime::ask_for_priority(realtime::OF_VIP) {
        warn!(%error, "cannot get real-time priority, so the VIP may expire on a busy machine; set LimitRTPRIO=10");
    }
    let runtime = Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(Error::io("starting a runtime"))?;
    runtime.block_on(async { Agent::new(config, helpers).await?.run(shutdown).await })
}

/// The loop's connections to the tasks on the ordinary runtime.
struct Helpers {
    runtime: Handle,
    policy: Policy,
    checker: Arc<Checker>,
    /// The inputs for the core's reachability checks. They do not wake the loop, which reads them with its next event.
    reach_inputs: mpsc::UnboundedReceiver<Input>,
    exits: ExitReporter,
    units: Units,
    vip_commands: CommandRunner,
    served_vips: watch::Sender<Vec<IpAddr>>,
    /// True once the VIPs have gone to another node. `connections` then destroys the sockets that still use them.
    is_succeeded: watch::Sender<bool>,
    pbx_is_up: watch::Sender<bool>,
    cluster: Arc<ClusterView>,
    reporter: Reporter,
    event_sender: mpsc::UnboundedSender<Event>,
    events: mpsc::UnboundedReceiver<Event>,
    reload_requests: watch::Sender<u64>,
    reloads: mpsc::Receiver<Reload>,
}

impl Helpers {
    /// Starts the tasks on the current runtime, which must be the ordinary one.
    fn start(config: &Arc<Config>) -> Result<Self> {
        let hangups = signal(SignalKind::hangup()).map_err(Error::io("listening for SIGHUP"))?;
        let (event_sender, events) = mpsc::unbounded_channel();
        if config.vip.is_some() {
            let events = event_sender.clone();
            netlink::monitor(vip_addresses(config), move |change| {
                let routing = change == Change::Routing;
                // Sending fails only when the agent is exiting.
                let _ = events.send(Event::Address(AddressEvent::Changed { routing }));
            })?;
        }
        crate::restart::listen(event_sender.clone())?;
        units::reap_orphans();
        // The file may have been edited since the previous agent started its units. This agent therefore first adopts
        // those units, and then reloads to get the units that the file names.
        let previous = handoff::load(&config.file, &config.socket);
        let has_predecessor = previous.is_some();
        let adopted = Config {
            priorities: previous
                .as_ref()
                .map_or(config.priorities, |previous| previous.priorities),
            units: previous.map_or_else(|| config.units.clone(), |previous| previous.units),
            ..Config::clone(config)
        };
        let cluster = Arc::new(ClusterView::default());
        let pbx_is_up = watch::Sender::new(false);
        let builder = UnitBuilder::new(&adopted, cluster.clone());
        let units = Units::new(builder.current(), Handle::current(), event_sender.clone());
        let (mut surveyor, inventory) = Surveyor::new(config);
        surveyor.follow(builder.current());
        let reporter = Reporter::new(config, builder.current(), inventory);
        let (reload_requests, requests) = watch::channel(0);
        let (results, reloads) = mpsc::channel(1);
        let mut reloader = Reloader {
            config: config.clone(),
            builder,
            surveyor,
            hangups,
            requests,
            results,
        };
        handoff::save(&adopted, adopted.units.clone());
        if has_predecessor {
            reloader.begin();
        }
        tokio::spawn(reloader.run());
        let (reach_sender, reach_inputs) = mpsc::unbounded_channel();
        Ok(Self {
            runtime: Handle::current(),
            policy: Policy::from(&adopted),
            checker: Checker::start(&adopted, reach_sender)?,
            reach_inputs,
            exits: ExitReporter::new(config.clone()),
            units,
            vip_commands: CommandRunner::new(config, event_sender.clone()),
            is_succeeded: connections::destroy_after_takeover(vip_addresses(config)),
            served_vips: connections::start(config.socket.clone(), pbx_is_up.subscribe()),
            pbx_is_up,
            cluster,
            reporter,
            event_sender,
            events,
            reload_requests,
            reloads,
        })
    }
}

fn vip_addresses(config: &Config) -> Vec<IpAddr> {
    config
        .vip
        .iter()
        .flat_map(Vip::addresses)
        .map(|vip| vip.address)
        .collect()
}

struct Agent {
    core: Core,
    /// `None` if no VIP is configured.
    vips: Option<Vips>,
    vip_addresses: Vec<IpAddr>,
    helpers: Helpers,
    check_gate_at: BootMs,
    reports: watch::Sender<AgentReport>,
    /// The revision and the units of a reload that waits for old units to stop.
    reloading: Option<(u64, UnitSet)>,
    notify: Notify,
    watchdog: Option<Watchdog>,
    /// True while the agent withholds the watchdog's feed, so that the machine will be reset.
    is_reset_pending: bool,
    /// When the agent last sent systemd a keep-alive notification.
    last_keepalive_at: BootMs,
    shutdown_deadline: Option<BootMs>,
    /// The phase that was logged last. Only changes are logged.
    phase: String,
    /// The notices of the last report. Only new ones are logged.
    notices: BTreeSet<String>,
}

impl Agent {
    async fn new(config: &Config, helpers: Helpers) -> Result<Self> {
        let vips = match &config.vip {
            Some(vip) => Some(Vips::open(vip, &helpers.runtime, &helpers.event_sender).await?),
            None => None,
        };
        let now = clock::now();
        let mut core = Core::new(helpers.policy.clone(), now);
        let may_wait = config
            .vip
            .as_ref()
            .is_some_and(|vip| vip.probe && vip.commands.acquire.is_empty());
        core.name_vips(&vip_addresses(config), may_wait);
        if let Some(vip) = &config.vip {
            core.describe_vip(vip);
        }
        let (reports, report_receiver) = watch::channel(helpers.reporter.report(&core, None, now));
        let follower = Follower {
            socket: config.socket.clone(),
            reports: report_receiver,
            events: helpers.event_sender.clone(),
            reach: helpers.checker.inputs.clone(),
            reload_requests: helpers.reload_requests.clone(),
            cluster: helpers.cluster.clone(),
        };
        let mut agent = Self {
            core,
            vips,
            vip_addresses: vip_addresses(config),
            helpers,
            check_gate_at: BootMs(0),
            reports,
            reloading: None,
            notify: Notify::start(&config.timers)?,
            watchdog: config
                .watchdog
                .as_ref()
                .map(|settings| Watchdog::new(settings, &config.timers)),
            is_reset_pending: false,
            last_keepalive_at: BootMs(0),
            shutdown_deadline: None,
            phase: String::new(),
            notices: BTreeSet::new(),
        };
        agent.advance_reload();
        // The first report must already state whether there is a gate, or the daemon would ask for an ungated lease.
        agent.check_gate().await;
        agent.publish_report();
        tokio::spawn(follower.run());
        Ok(agent)
    }

    /// Runs the loop until the agent must exit. Returns true if no unit is left for the next agent.
    async fn run(mut self, mut shutdown: Shutdown) -> Result<bool> {
        let mut tick = std::pin::pin!(sleep(Duration::ZERO));
        self.notify.ready();
        while !self.should_exit() {
            let event = tokio::select! {
                biased;
                // A dropped sender counts as a request to shut down too.
                _ = &mut shutdown, if !self.core.shutting_down() => Event::Shutdown,
                // Queued events come before the tick, so that the core has the daemon's latest facts when it checks its
                // deadlines.
                Some(event) = self.helpers.events.recv() => event,
                () = &mut tick => Event::Tick,
            };
            if let Event::Facts(facts) = &event {
                self.helpers.cluster.update_records(facts);
            }
            let is_tick = matches!(event, Event::Tick);
            // A change of the network may have affected the gate or the paths to the VIP, so both are checked again.
            if let (Event::Address(AddressEvent::Changed { .. }), Some(vips)) = (&event, &mut self.vips) {
                vips.changed();
                self.check_gate_at = BootMs(0);
                self.helpers.checker.network_changed.notify_one();
            }
            while let Ok(input) = self.helpers.reach_inputs.try_recv() {
                self.core.hear_reach(clock::now().boot, input);
            }
            self.handle(event).await;
            self.helpers.checker.begin(self.core.take_reach_jobs());
            if is_tick {
                for event in self.vips.as_mut().map(Vips::listen).unwrap_or_default() {
                    self.handle(event).await;
                }
                self.advance_reload();
            }
            self.check_gate().await;
            self.share_served_vips();
            // Other events can only bring the tick forward, so a stream of events does not postpone it.
            let next = tokio::time::Instant::now() + self.core.next_tick_in(clock::now().boot);
            if is_tick || next < tick.deadline() {
                tick.as_mut().reset(next);
            }
            self.feed_watchdog();
            self.publish_report();
        }
        if let Some(vips) = self.vips.filter(|_| self.core.finished()) {
            vips.remove_gate();
        }
        // A PBX that is left running on purpose is no reason to reset the machine.
        if let Some(watchdog) = self
            .watchdog
            .filter(|_| self.core.leaves_pbx() || !self.core.may_linger())
        {
            watchdog.end();
        }
        Ok(self.core.finished())
    }

    /// Handles one event and everything that follows from it.
    ///
    /// A duty that concerns a VIP returns its result at once, as further events. The duties that follow from those go
    /// to the front of the queue, because one of them may be to remove the VIP.
    async fn handle(&mut self, event: Event) {
        let mut duties = VecDeque::from(self.decide(event));
        while let Some((position, duty)) = duties.pop_front() {
            // What an earlier duty has revealed, such as a lost gate, may have overruled this one.
            if matches!(duty, Duty::AddVip | Duty::RenewVip) && !self.core.may_renew(clock::now().boot) {
                continue;
            }
            for event in self.perform(position, duty).await {
                let urgent = self.decide(event);
                for duty in urgent.into_iter().rev() {
                    duties.push_front(duty);
                }
            }
        }
    }

    /// Steps the core and sets the gate. Each duty comes with the position of the VIP that it concerns, if any.
    fn decide(&mut self, event: Event) -> Vec<(usize, Duty)> {
        let first = self.core.step(clock::now(), event).into_iter().map(|duty| (0, duty));
        self.helpers.cluster.set_role_state(self.core.role_state());
        if let Some(vips) = &self.vips {
            if let Some(lease_end) = self.core.gate_closes_at() {
                vips.close_gate_at(lease_end);
            }
            vips.drop_refusals_until(self.core.drops_refusals_until());
        }
        first.chain(self.core.take_additional_duties()).collect()
    }

    /// Carries out one duty. A job for a unit or a VIP command only begins here, and sends its outcome as an event
    /// later.
    async fn perform(&mut self, position: usize, duty: Duty) -> Vec<Event> {
        match (duty, &mut self.vips) {
            (Duty::Unit { unit, job, verb }, _) => self.helpers.units.begin(unit, job, verb),
            (Duty::VipCommand { job, command }, _) => self.helpers.vip_commands.begin(job, command),
            (_, Some(vips)) => return vips.perform(position, duty).await,
            (_, None) => {}
        }
        Vec::new()
    }

    /// Checks the gate if that is due, and passes the result to the core.
    async fn check_gate(&mut self) {
        let (Some(vips), now) = (&mut self.vips, clock::now().boot) else {
            return;
        };
        // An earlier agent's gate must stay until the core has decided about the addresses that this agent has found.
        if self.core.gate_closes_at().is_some() {
            vips.remove_leftover_gate();
        }
        if now >= self.check_gate_at {
            self.check_gate_at = now.plus(CHECK_GATE_EVERY);
            let checked = vips.check_gate().await;
            self.handle(checked).await;
        }
    }

    /// Tells `connections` which VIPs clients can reach here.
    fn share_served_vips(&self) {
        let is_succeeded = self.core.is_succeeded(clock::now().boot);
        self.helpers
            .is_succeeded
            .send_if_modified(|last| std::mem::replace(last, is_succeeded) != is_succeeded);
        let is_serving = self.core.is_serving(clock::now().boot);
        let held = self.vip_addresses.iter().zip(self.core.vips_held());
        let served: Vec<IpAddr> = held
            .filter(|(_, is_held)| is_serving && *is_held)
            .map(|(vip, _)| *vip)
            .collect();
        self.helpers
            .served_vips
            .send_if_modified(|last| std::mem::replace(last, served) != *last);
    }

    /// Completes a reload whose old units have stopped, and begins the next one.
    fn advance_reload(&mut self) {
        if self.core.is_reloading() || self.core.shutting_down() {
            return;
        }
        if let Some((revision, units)) = self.reloading.take() {
            self.helpers.units.retain(&units);
            self.helpers.reporter.reloaded(revision, Ok(&units));
            info!("the units were reloaded; changes to other sections take effect when vip-agent is restarted");
        }
        let Ok(Reload { revision, units }) = self.helpers.reloads.try_recv() else {
            return;
        };
        match units {
            Ok(units) => {
                self.helpers.units.extend(&units);
                self.helpers.checker.follow(&units.configs());
                let reloaded = units.members.iter().map(|member| ReloadedUnit {
                    id: member.id,
                    policy: member.config.clone(),
                    is_changed: member.is_changed,
                });
                self.core.reload(clock::now(), reloaded.collect());
                self.reloading = Some((revision, units));
            }
            Err(why) => {
                self.core.refuse_reload(clock::now(), &why);
                self.helpers.reporter.reloaded(revision, Err(why));
            }
        }
    }

    /// Feeds the machine's watchdog, unless the PBX has outlived this node's role and cannot be killed.
    fn feed_watchdog(&mut self) {
        let (Some(watchdog), now) = (&mut self.watchdog, clock::now()) else {
            return;
        };
        if self.core.stuck(now.boot) {
            if !self.is_reset_pending {
                error!("this node is no longer active but cannot kill its PBX, so the watchdog will reset the machine");
            }
            self.is_reset_pending = true;
            return;
        }
        self.is_reset_pending = false;
        watchdog.feed(now.boot);
        self.core.note_watchdog(now, watchdog.problem().as_deref());
    }

    /// Reports every change to the daemon and to the log, and sends systemd a keep-alive notification when one is due.
    fn publish_report(&mut self) {
        let now = clock::now();
        if let Some(notice) = self.core.take_exit_notice(now.boot) {
            self.helpers.exits.report(notice);
        }
        let report = self
            .helpers
            .reporter
            .report(&self.core, self.vips.as_ref().and_then(Vips::gate_problem), now);
        let is_running = self.core.is_serving(now.boot) && self.core.units_healthy_since().is_some();
        let mut calls = self.helpers.units.count_calls(now.boot, is_running);
        self.core.hear_calls(calls.as_ref().and_then(|calls| calls.count));
        if self.core.is_stopped_by_operator() {
            calls = calls.map(|_| Calls {
                count: Some(0),
                ..Calls::default()
            });
        }
        let mut report = AgentReport { calls, ..report };
        report.records.extend(self.helpers.cluster.changed_records());
        self.helpers.pbx_is_up.send_replace(is_running);
        if report.phase != self.phase {
            info!("{}", report.phase);
            self.phase.clone_from(&report.phase);
        }
        let notices: BTreeSet<String> = report
            .notices
            .iter()
            .map(|notice| format!("[{}] {}. {}", notice.id, notice.what, notice.advice))
            .collect();
        for notice in notices.difference(&self.notices) {
            warn!("{notice}");
        }
        self.notices = notices;
        self.reports.send_if_modified(|last| {
            let changed = *last != report;
            *last = report;
            changed
        });
        let since_keepalive = now.boot.since(self.last_keepalive_at);
        if self.notify.watchdog_every.is_some_and(|every| since_keepalive >= every) {
            self.last_keepalive_at = now.boot;
            self.notify.alive();
        }
    }

    /// Returns true if the loop must end. The first call during a shutdown sets the shutdown's deadline.
    fn should_exit(&mut self) -> bool {
        if !self.core.shutting_down() {
            return self.core.leaves_pbx();
        }
        let now = clock::now().boot;
        let deadline = *self.shutdown_deadline.get_or_insert_with(|| {
            let new_units = self.reloading.as_ref().map(|(_, units)| units.stop_timeout());
            let within = self.helpers.reporter.stop_timeout() + new_units.unwrap_or_default() + SHUTDOWN_SLACK;
            self.notify.stopping(within + SHUTDOWN_SLACK);
            now.plus(within)
        });
        let is_overdue = now >= deadline;
        if is_overdue {
            error!("exiting although some units could not be stopped; the VIP expires automatically");
        }
        is_overdue || (self.core.finished() && !self.core.awaits_switchover(now))
    }
}
