//! The main loop. It gives the keeper its inputs, and carries out the effects.

use std::collections::BTreeSet;
use std::io::Write as _;
use std::net::{IpAddr, UdpSocket};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, Result};
use holdfast_proto::snapshot::backups_client::BackupsClient;
use holdfast_proto::snapshot::record_request::Fact;
use holdfast_proto::snapshot::{RecordRequest, RestoredCalls};
use holdfast_system::clock::{Stopwatch, boottime_ms, unix_ms};
use holdfast_system::safe_path::{RootedPath, unless_missing};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tokio::net::UnixListener;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};
use tracing::{info, warn};

use super::ledger_file::LedgerFile;
use super::manager_link::{self, News};
use super::netfilter::{self, Netfilter};
use super::rules::Rules;
use super::{audio, manager_user};
use crate::keeper::{Effects, Input, Keeper, Ledger, Report};
use crate::wire::ami::Message;

const TICK: Duration = Duration::from_millis(100);
const IDLE_TICK: Duration = Duration::from_secs(1);
const CHECK_RULES_EVERY_MS: u64 = 5000;
const LIST_PORTS_EVERY_MS: u64 = 1000;
/// vip-agent stops this unit and Asterisk at the same time, and the ledger is valid only if Asterisk ends first.
const OUTLAST_ASTERISK_MS: u64 = 5000;
const STOPPED_WITHIN: Duration = Duration::from_secs(15);
/// This sends each BYE up to four times.
const REPEAT_BYES_FOR: Duration = Duration::from_secs(4);

#[derive(clap::Args)]
pub struct Options {
    /// The directory for the ledger
    #[arg(long, value_name = "DIR", env = "HOLDFAST_MOUNT")]
    mount: PathBuf,
    /// The name of this node
    #[arg(long, value_name = "NAME", env = "HOLDFAST_NODE")]
    node: String,
    /// The VIPs, separated by spaces. Only their address families matter
    #[arg(long, value_name = "ADDRESSES", env = "HOLDFAST_VIPS")]
    vips: String,
}

impl Options {
    /// Returns the unspecified address of each family that has a VIP.
    fn families(&self) -> BTreeSet<IpAddr> {
        let any = |vip: &str| match vip.contains(':') {
            true => IpAddr::from([0_u16; 8]),
            false => IpAddr::from([0_u8; 4]),
        };
        self.vips.split(' ').map(any).collect()
    }

    fn rules(&self) -> Vec<Rules> {
        let families = self.families().into_iter();
        families.flat_map(|any| Rules::all(any.is_ipv6())).collect()
    }
}

/// What keeps the program from its work. Each text continues the sentence "Calls would end, because".
#[derive(Default)]
struct Problems {
    manager: Option<String>,
    rules: Option<String>,
    ledger: Option<String>,
}

fn note(slot: &mut Option<String>, outcome: Result<()>) {
    let problem = outcome
        .err()
        .map(|error| holdfast_system::escape::printable(&format!("{error:#}")));
    if let Some(new) = problem.as_ref().filter(|_| problem != *slot) {
        warn!("{new}");
    }
    *slot = problem;
}

struct Driver {
    keeper: Keeper,
    file: LedgerFile,
    netfilter: Netfilter,
    rules: Vec<Rules>,
    rules_checked_ms: u64,
    ports_listed_ms: u64,
    families: BTreeSet<IpAddr>,
    reserved: Vec<UdpSocket>,
    actions: Option<mpsc::UnboundedSender<String>>,
    /// The originations that wait for the rules, without which their INVITEs would leave unchanged.
    postponed: Vec<Message>,
    problems: Problems,
    daemon: PathBuf,
    mount: PathBuf,
}

pub async fn run(options: Options, settings: &Path, daemon: &Path) -> Result<()> {
    // It occupies two sockets for each old call.
    let maximum = getrlimit(Resource::Nofile).maximum;
    setrlimit(
        Resource::Nofile,
        Rlimit {
            current: maximum,
            maximum,
        },
    )?;
    let mut terminate = signal(SignalKind::terminate())?;
    let mut driver = Driver::open(&options, daemon)?;
    let socket = super::own_socket(daemon);
    unless_missing(RootedPath::entry(&socket)?.remove_file())?;
    let listener = UnixListener::bind(&socket).context("listening for probes")?;
    let (sender, mut news) = mpsc::channel(1024);
    tokio::spawn(manager_link::run(settings.to_owned(), sender));

    let mut stop_at_ms = None;
    let mut inputs = Vec::new();
    loop {
        driver.step(inputs)?;
        if stop_at_ms.is_some_and(|time_ms| driver.actions.is_none() || boottime_ms() >= time_ms) {
            return driver.stop();
        }
        let mut received = Vec::new();
        inputs = Vec::new();
        tokio::select! {
            packets = driver.netfilter.receive() => inputs = packets.context("reading packets")?,
            _ = news.recv_many(&mut received, 64) => {}
            Ok((stream, _)) = listener.accept() => {
                let Problems { manager, rules, ledger } = &driver.problems;
                let problem = [manager, rules, ledger].into_iter().flatten().next();
                // The prober may have given up.
                let _ = stream.into_std()?.write_all(problem.map_or("", String::as_str).as_bytes());
            }
            _ = terminate.recv() => stop_at_ms = Some(boottime_ms() + OUTLAST_ASTERISK_MS),
            () = sleep(if driver.keeper.has_calls() { TICK } else { IDLE_TICK }) => {}
        }
        for item in received {
            driver.take_news(item, &mut inputs);
        }
    }
}

/// Undoes what `run` has done. Nobody could hang up a restored call afterwards, so this ends those calls.
pub async fn remove(options: Options, settings: &Path, daemon: &Path) -> Result<()> {
    // After `holdfast leave`, the mount is gone.
    let ledger = unless_missing(LedgerFile::open_existing(&options.mount)).context("looking for the ledger")?;
    // A server that has never kept calls may lack iptables.
    if ledger.is_none() && !manager_user::exists(settings)? {
        return Ok(());
    }
    let stopped = async {
        while super::ask_running(daemon).await.is_ok() {
            sleep(TICK).await;
        }
    };
    timeout(STOPPED_WITHIN, stopped)
        .await
        .context("holdfast-calls still runs. Run `holdfast config keep-calls off`")?;
    if ledger.is_some() {
        Driver::open(&options, daemon)?.end_restored_calls(settings).await?;
    }
    remove_rules(&options.rules())?;
    if let Some(ledger) = ledger {
        ledger.remove().context("removing the ledger")?;
    }
    manager_user::remove(settings)
}

impl Driver {
    fn open(options: &Options, daemon: &Path) -> Result<Self> {
        // Only one process can open this, so it also guards the ledger and the socket.
        let netfilter = Netfilter::open().context("opening NFLOG and NFQUEUE")?;
        let file = LedgerFile::open(&options.mount).context("opening the mount")?;
        let ledger = file.read().unwrap_or_else(|error| {
            warn!("ignoring the ledger, whose calls will get no BYE: {error:#}");
            Ledger::default()
        });
        Ok(Self {
            keeper: Keeper::new(ledger, &options.node, rand::random(), unix_ms()),
            file,
            netfilter,
            rules: options.rules(),
            rules_checked_ms: 0,
            ports_listed_ms: 0,
            families: options.families(),
            reserved: Vec::new(),
            actions: None,
            postponed: Vec::new(),
            problems: Problems::default(),
            daemon: daemon.to_owned(),
            mount: options.mount.clone(),
        })
    }

    /// The keeper gets none of Asterisk's messages here, so it restores nothing.
    async fn end_restored_calls(mut self, settings: &Path) -> Result<()> {
        if self.keeper.diverted().is_empty() {
            return Ok(());
        }
        let (sender, mut news) = mpsc::channel(1024);
        let link = tokio::spawn(manager_link::run(settings.to_owned(), sender));
        if let Some(News::Connected(actions)) = news.recv().await {
            self.actions = Some(actions);
        }
        self.step(vec![Input::Retired])?;
        let watch = Stopwatch::start();
        while watch.elapsed() < REPEAT_BYES_FOR {
            tokio::select! {
                packets = self.netfilter.receive() => self.step(packets.context("reading packets")?)?,
                _ = news.recv() => {}
                () = sleep(TICK) => self.step(Vec::new())?,
            }
        }
        link.abort();
        Ok(())
    }

    fn take_news(&mut self, news: News, inputs: &mut Vec<Input>) {
        match news {
            News::Connected(actions) => {
                self.actions = Some(actions);
                self.problems.manager = None;
                inputs.push(Input::Connected);
            }
            News::Messages(messages) => inputs.extend(messages.into_iter().map(Input::Manager)),
            News::Disconnected => {
                self.actions = None;
                self.postponed.clear();
                inputs.push(Input::Disconnected);
            }
            News::Failed(error) => {
                note(&mut self.problems.manager, Err(error));
                inputs.push(Input::Unwatched);
            }
            News::Absent => {
                let text = "Asterisk's manager interface does not listen. If Asterisk runs, run `asterisk -rx 'manager reload'`";
                self.problems.manager = Some(text.to_owned());
            }
        }
    }

    fn step(&mut self, mut inputs: Vec<Input>) -> Result<()> {
        if boottime_ms() >= self.ports_listed_ms + LIST_PORTS_EVERY_MS
            && let Some(port) = self.keeper.sip_port()
        {
            self.ports_listed_ms = boottime_ms();
            let ports = audio::ports_beside(port).context("listing Asterisk's ports")?;
            inputs.push(Input::Ports(ports));
        }
        let Effects {
            store,
            diverts_more,
            reserved_ports,
            padded,
            verdicts,
            datagrams,
            mut actions,
            report,
        } = self.keeper.step(unix_ms(), inputs);
        if let Some(change) = store {
            let written = self.file.write(&change, self.keeper.ledger());
            if written.is_err() {
                // An outdated ledger could connect the wrong parties.
                self.file
                    .remove()
                    .context("the ledger can be neither written nor removed")?;
            }
            note(
                &mut self.problems.ledger,
                written.context("the ledger cannot be written"),
            );
        }
        let is_due = boottime_ms() >= self.rules_checked_ms + CHECK_RULES_EVERY_MS;
        if diverts_more || is_due || !self.postponed.is_empty() {
            let ensured = self
                .rules
                .iter_mut()
                .try_for_each(|rules| rules.ensure(self.keeper.diverted()));
            note(
                &mut self.problems.rules,
                ensured.context("the packet rules are gone, and cannot be added"),
            );
            self.rules_checked_ms = boottime_ms();
        }
        if self.problems.rules.is_some() {
            let originations = actions.extract_if(.., |action| action.get("Action") == "Originate");
            self.postponed.extend(originations);
        } else {
            actions.append(&mut self.postponed);
        }
        if let Some(ports) = reserved_ports {
            for any in &self.families {
                let sockets = audio::occupy_ports(*any, ports.clone());
                self.reserved
                    .extend(sockets.context("looking for the audio of old calls")?);
            }
        }
        for (call_id, recording) in padded {
            if let Err(error) = audio::pad(&recording, &self.mount) {
                warn!(%error, "cannot continue the recording {:?}", recording.file);
                self.step(vec![Input::Unrecordable(call_id)])?;
            }
        }
        for (id, goes_on) in verdicts {
            self.netfilter.decide(id, goes_on).context("deciding about a packet")?;
        }
        for (datagram, direction) in datagrams {
            // SIP repeats what is lost.
            if let Err(error) = netfilter::send(&datagram, direction) {
                warn!(%error, "cannot send from {} to {}", datagram.source, datagram.destination);
            }
        }
        if let Some(sender) = self.actions.as_ref().filter(|_| !actions.is_empty()) {
            // If the connection has ended, the news of that follows.
            let _ = sender.send(actions.iter().map(Message::to_text).collect());
        }
        if let Some(report) = report {
            // Each restored channel has its port now, and new calls may need the others.
            self.reserved.clear();
            self.postponed.clear();
            tokio::spawn(record(self.daemon.clone(), report));
        }
        Ok(())
    }

    fn stop(mut self) -> Result<()> {
        if self.actions.is_some() {
            self.step(vec![Input::Unwatched])?;
            // The packets of restored calls must wait for the next process. Asterisk would refuse them.
            if !self.keeper.diverted().is_empty() {
                return Ok(());
            }
        }
        remove_rules(&self.rules)
    }
}

fn remove_rules(rules: &[Rules]) -> Result<()> {
    let removed = rules.iter().try_for_each(Rules::remove);
    removed.context("removing the packet rules")
}

/// Adds the outcome to the cluster's events.
async fn record(daemon: PathBuf, report: Report) {
    let ended = report
        .ended
        .iter()
        .map(|(reason, count)| (reason.text().to_owned(), *count));
    let calls = RestoredCalls {
        kept: report.kept,
        ended: ended.collect(),
    };
    info!(calls.kept, ?calls.ended, "restored Asterisk's calls");
    let send = async {
        let mut client = BackupsClient::connect(format!("unix://{}", daemon.display())).await?;
        anyhow::Ok(
            client
                .record(RecordRequest {
                    fact: Some(Fact::Calls(calls)),
                })
                .await?,
        )
    };
    if let Err(error) = send.await {
        warn!("cannot add that to the events: {error:#}");
    }
}
