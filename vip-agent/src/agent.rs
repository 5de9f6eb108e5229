//! The agent's loop: events in, duties out.
//!
//! It runs on a thread of its own with real-time priority, together with the netlink socket and the connection to the
//! daemon. That thread opens no file and starts no program, so neither a disk nor a unit can delay a renewal.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use holdfast_config::Config;
use holdfast_proto::control::AgentReport;
use tokio::runtime::{Builder, Handle};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::{MissedTickBehavior, interval};
use tracing::{error, info, warn};

use crate::clock::{self, BootMs};
use crate::core::{AddressEvent, Core, Duty, Event, Policy, ReloadedUnit};
use crate::daemon_exit::ExitReporter;
use crate::error::{Error, Result};
use crate::follow::Follower;
use crate::netlink::{self, Change};
use crate::notify::Notify;
use crate::realtime;
use crate::reload::{Reload, Reloader};
use crate::report::Reporter;
use crate::software::Surveyor;
use crate::units::{self, UnitBuilder, UnitSet, Units};
use crate::vip::VipDriver;
use crate::watchdog::Watchdog;

/// Duties that depend on time alone are at most so late: a small part of the slack in the VIP arithmetic.
const TICK: Duration = Duration::from_millis(20);
/// A shutdown that can't be completed ends this long after every unit had its time to stop.
const SHUTDOWN_SLACK: Duration = Duration::from_secs(15);

/// Resolves when the operator wants the agent to end.
pub type Shutdown = oneshot::Receiver<()>;

/// Runs until `shutdown`, and returns once nothing is held any more. SIGHUP reloads the units. Must be called inside a
/// runtime, on which the units' commands and probes run.
pub async fn run(config: Config, shutdown: Shutdown) -> Result<()> {
    let config = Arc::new(config);
    let helpers = Helpers::start(&config)?;
    let (done, ended) = oneshot::channel();
    let thread = thread::Builder::new().name("vip".to_owned()).spawn(move || {
        // The receiver is there as long as this function's caller waits.
        let _ = done.send(run_thread(&config, shutdown, helpers));
    });
    thread.map_err(|source| Error::Io {
        doing: "starting the thread that renews the VIP".to_owned(),
        source,
    })?;
    ended.await.unwrap_or_else(|_| {
        // The VIP expires, and what this process knew about the units is lost.
        error!("the thread that renews the VIP has panicked");
        holdfast_logging::flush();
        std::process::abort()
    })
}

fn run_thread(config: &Config, shutdown: Shutdown, helpers: Helpers) -> Result<()> {
    realtime::ask_for_priority();
    let runtime = Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(|source| Error::Io {
        doing: "starting a runtime".to_owned(),
        source,
    })?;
    runtime.block_on(async { Agent::new(config, helpers)?.run(shutdown).await })
}

/// The loop's connections to the tasks on the ordinary runtime.
struct Helpers {
    exits: ExitReporter,
    units: Units,
    reporter: Reporter,
    event_sender: mpsc::UnboundedSender<Event>,
    events: mpsc::UnboundedReceiver<Event>,
    reload_requests: watch::Sender<u64>,
    reloads: mpsc::Receiver<Reload>,
}

impl Helpers {
    fn start(config: &Arc<Config>) -> Result<Self> {
        let hangups = signal(SignalKind::hangup()).map_err(|source| Error::Io {
            doing: "listening for SIGHUP".to_owned(),
            source,
        })?;
        let (event_sender, events) = mpsc::unbounded_channel();
        if let Some(vip) = &config.vip {
            let events = event_sender.clone();
            netlink::monitor(vip.address, move |change| {
                let routing = change == Change::Routing;
                // Nobody listens any more only when the agent ends.
                let _ = events.send(Event::Address(AddressEvent::Changed { routing }));
            })?;
        }
        units::reap_orphans();
        let builder = UnitBuilder::new(config);
        let units = Units::new(builder.current(), Handle::current(), event_sender.clone());
        let (mut surveyor, inventory) = Surveyor::new(&config.mount.path);
        surveyor.follow(builder.current());
        let reporter = Reporter::new(config, builder.current(), inventory);
        let ((reload_requests, requests), (results, reloads)) = (watch::channel(0), mpsc::channel(1));
        let reloader = Reloader {
            config: config.clone(),
            builder,
            surveyor,
            hangups,
            requests,
            results,
        };
        tokio::spawn(reloader.run());
        Ok(Self {
            exits: ExitReporter::new(config.clone()),
            units,
            reporter,
            event_sender,
            events,
            reload_requests,
            reloads,
        })
    }
}

struct Agent {
    core: Core,
    /// `None` if no VIP is configured.
    vip: Option<VipDriver>,
    units: Units,
    reporter: Reporter,
    reports: watch::Sender<AgentReport>,
    events: mpsc::UnboundedReceiver<Event>,
    reloads: mpsc::Receiver<Reload>,
    /// The revision and the units of a reload that waits for old units to stop.
    reloading: Option<(u64, UnitSet)>,
    notify: Notify,
    exits: ExitReporter,
    watchdog: Option<Watchdog>,
    /// The watchdog is no longer fed, so this machine is going to be reset.
    doomed: bool,
    told_alive: BootMs,
    shutdown_deadline: Option<BootMs>,
    phase: String,
    notices: BTreeSet<String>,
}

impl Agent {
    fn new(config: &Config, helpers: Helpers) -> Result<Self> {
        let now = clock::now();
        let core = Core::new(Policy::from(config), now);
        let (reports, report_receiver) = watch::channel(helpers.reporter.report(&core, now));
        let vip = config.vip.as_ref().map(VipDriver::open).transpose()?;
        let follower = Follower {
            socket: config.socket.clone(),
            reports: report_receiver,
            events: helpers.event_sender,
            reload_requests: helpers.reload_requests,
        };
        tokio::spawn(follower.run());
        Ok(Self {
            core,
            vip,
            units: helpers.units,
            reporter: helpers.reporter,
            reports,
            events: helpers.events,
            reloads: helpers.reloads,
            reloading: None,
            notify: Notify::from_environment(),
            exits: helpers.exits,
            watchdog: config.watchdog.as_ref().map(Watchdog::new),
            doomed: false,
            told_alive: BootMs(0),
            shutdown_deadline: None,
            phase: String::new(),
            notices: BTreeSet::new(),
        })
    }

    async fn run(mut self, mut shutdown: Shutdown) -> Result<()> {
        let mut tick = interval(TICK);
        tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
        self.notify.ready();
        while !self.ended() {
            let event = tokio::select! {
                biased;
                // A sender that was dropped means the same.
                _ = &mut shutdown, if !self.core.shutting_down() => Event::Shutdown,
                // What the daemon says is judged before the time that has passed since it spoke last.
                Some(event) = self.events.recv() => event,
                _ = tick.tick() => Event::Tick,
            };
            let is_tick = matches!(event, Event::Tick);
            self.handle(event).await;
            if is_tick {
                for event in self.vip.as_mut().map(VipDriver::listen).unwrap_or_default() {
                    self.handle(Event::Address(event)).await;
                }
                self.advance_reload();
            }
            self.feed_watchdog();
            self.tell();
        }
        if let Some(watchdog) = self.watchdog.filter(|_| !self.core.may_linger()) {
            watchdog.end();
        }
        Ok(())
    }

    /// One event, and all that follows from it: duties on the address answer with events of their own at once, and what
    /// follows from those goes first, since it may be that the address has to go.
    async fn handle(&mut self, event: Event) {
        let mut duties = VecDeque::from(self.core.step(clock::now(), event));
        while let Some(duty) = duties.pop_front() {
            for event in self.perform(duty).await {
                let urgent = self.core.step(clock::now(), Event::Address(event));
                urgent.into_iter().rev().for_each(|duty| duties.push_front(duty));
            }
        }
    }

    async fn perform(&mut self, duty: Duty) -> Vec<AddressEvent> {
        match (duty, &mut self.vip) {
            (Duty::Unit { unit, job, verb }, _) => self.units.begin(unit, job, verb),
            (_, Some(vip)) => return vip.perform(duty).await,
            (_, None) => {}
        }
        Vec::new()
    }

    /// Completes a reload whose old units have stopped, and begins the next one.
    fn advance_reload(&mut self) {
        if self.core.is_reloading() || self.core.shutting_down() {
            return;
        }
        if let Some((revision, units)) = self.reloading.take() {
            self.units.retain(&units);
            self.reporter.reloaded(revision, Ok(&units));
            info!("the units were reloaded; changes to other sections take effect when vip-agent is restarted");
        }
        let Ok(Reload { revision, units }) = self.reloads.try_recv() else {
            return;
        };
        match units {
            Ok(units) => {
                self.units.extend(&units);
                let reloaded = units.0.iter().map(|member| ReloadedUnit {
                    id: member.id,
                    policy: (&member.config).into(),
                    is_changed: member.is_changed,
                });
                self.core.reload(clock::now(), reloaded.collect());
                self.reloading = Some((revision, units));
            }
            Err(why) => {
                self.core.refuse_reload(clock::now(), &why);
                self.reporter.reloaded(revision, Err(why));
            }
        }
    }

    fn feed_watchdog(&mut self) {
        let (Some(watchdog), now) = (&mut self.watchdog, clock::now()) else {
            return;
        };
        if self.core.stuck(now.boot) {
            if !self.doomed {
                error!("this node is no longer active but cannot kill its PBX, so the watchdog will reset the machine");
            }
            self.doomed = true;
            return;
        }
        self.doomed = false;
        watchdog.feed(now.boot);
        self.core.note_watchdog(now, watchdog.trouble().as_deref());
    }

    /// Reports to the daemon and to the log whatever changed, and shows systemd that the loop turns.
    fn tell(&mut self) {
        let now = clock::now();
        if let Some(notice) = self.core.take_exit_notice(now.boot) {
            self.exits.report(notice);
        }
        let report = self.reporter.report(&self.core, now);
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
        if self
            .notify
            .watchdog_every
            .is_some_and(|every| now.boot.since(self.told_alive) >= every)
        {
            self.told_alive = now.boot;
            self.notify.alive();
        }
    }

    fn ended(&mut self) -> bool {
        if !self.core.shutting_down() {
            return false;
        }
        let now = clock::now().boot;
        let deadline = *self.shutdown_deadline.get_or_insert_with(|| {
            let new_units = self.reloading.as_ref().map(|(_, units)| units.stop_timeout());
            let within = self.reporter.stop_timeout() + new_units.unwrap_or_default() + SHUTDOWN_SLACK;
            self.notify.stopping(within + SHUTDOWN_SLACK);
            now.plus(within)
        });
        let late = now >= deadline;
        if late {
            error!("exiting although some units could not be stopped; the VIP expires automatically");
        }
        late || self.core.finished()
    }
}
