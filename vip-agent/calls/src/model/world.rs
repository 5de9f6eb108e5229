//! The keeper between the phones and Asterisk, with a network that loses, repeats and reorders packets.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::SocketAddr;

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::asterisk::Asterisk;
use super::phone::{Phone, ROUTES, description};
use crate::keeper::{Input, Keeper, Ledger, MARK, Report};
use crate::wire::udp::{Datagram, Direction};
use crate::wire::{ami, sip};

const TICK_MS: u64 = 50;
const VIP: SocketAddr = SocketAddr::new(std::net::IpAddr::V4(std::net::Ipv4Addr::new(10, 0, 0, 1)), 5060);
/// The party of a call on TCP sends its audio to this port of the first Asterisk, but pauses during each restoration.
const STRANGERS_PORT: u16 = 10_002;

/// The promise that was broken.
pub(super) type Outcome = Result<(), &'static str>;

pub(super) struct World {
    pub(super) random: StdRng,
    pub(super) now_ms: u64,
    pub(super) loss: f64,
    pub(super) phones: Vec<Phone>,
    pub(super) asterisk: Asterisk,
    pub(super) ledger: Ledger,
    pub(super) reports: Vec<Report>,
    /// The keeper is killed when this many of its effects have been carried out.
    pub(super) effects_left: Option<usize>,
    /// The port of the transport on which Asterisk sends.
    pub(super) sip_port: u16,
    is_strangers_port_free: bool,
    stranger_gives_up_ms: Option<u64>,
    node: u32,
    boots_at_ms: u64,
    keeper: Option<Keeper>,
    keeper_starts_at_ms: u64,
    is_connected: bool,
    diverted: BTreeSet<String>,
    inputs: Vec<Input>,
    actions: VecDeque<ami::Message>,
    network: Vec<(u64, Datagram)>,
    /// When each channel was originated.
    originated_ms: BTreeMap<String, Vec<u64>>,
}

impl World {
    pub(super) fn new(seed: u64) -> Self {
        Self {
            random: StdRng::seed_from_u64(seed),
            now_ms: 1_000_000,
            loss: 0.0,
            phones: Vec::new(),
            asterisk: Asterisk::new(1),
            ledger: Ledger::default(),
            reports: Vec::new(),
            effects_left: None,
            sip_port: VIP.port(),
            is_strangers_port_free: false,
            stranger_gives_up_ms: None,
            node: 1,
            boots_at_ms: 0,
            keeper: None,
            keeper_starts_at_ms: 0,
            is_connected: false,
            diverted: BTreeSet::new(),
            inputs: Vec::new(),
            actions: VecDeque::new(),
            network: Vec::new(),
            originated_ms: BTreeMap::new(),
        }
    }

    /// Adds a phone in an answered dialog, and returns the name of its channel.
    pub(super) fn add(&mut self, phone: Phone, application: &str, data: &str) -> String {
        let mut invite = phone.request("INVITE", 1);
        let mut answer = invite.response(200, "OK");
        let mut routes = ROUTES;
        let mut directions = [Direction::Inward, Direction::Outward];
        invite.set("To", "<sip:pbx>");
        if application == "AppDial" {
            for message in [&mut invite, &mut answer] {
                message.set("From", phone.pbx());
            }
            answer.set("To", phone.own());
            answer.set("Contact", phone.contact());
            routes.reverse();
            directions.reverse();
        }
        answer.add("Record-Route", routes.map(|route| format!("<{route}>")).join(", "));
        for (mut message, direction) in [invite, answer].into_iter().zip(directions) {
            message.body = description(usize::from(direction == Direction::Inward), 0, phone.is_encrypted);
            self.inputs
                .push(Input::Copied(datagram(&message, phone.address(), direction), direction));
        }
        let name = self.asterisk.answer(&phone, application, data);
        self.phones.push(phone);
        name
    }

    pub(super) fn kill_keeper(&mut self, for_ms: u64) {
        self.keeper = None;
        self.keeper_starts_at_ms = self.now_ms + for_ms;
        self.is_connected = false;
        self.inputs.clear();
        self.actions.clear();
    }

    /// Stops the keeper until the next failover.
    pub(super) fn stop_keeper(&mut self) {
        self.inputs.push(Input::Unwatched);
        self.step_keeper();
        self.kill_keeper(1_000_000);
    }

    pub(super) fn retire_keeper(&mut self) {
        self.inputs.push(Input::Retired);
    }

    pub(super) fn kill_asterisk(&mut self, is_failover: bool, for_ms: u64) {
        self.asterisk = Asterisk::new(self.asterisk.instance + 1);
        self.boots_at_ms = self.now_ms + for_ms;
        self.actions.clear();
        self.inputs
            .extend(std::mem::take(&mut self.is_connected).then_some(Input::Disconnected));
        if is_failover {
            self.node += 1;
            self.diverted.clear();
            self.kill_keeper(for_ms / 2);
        }
        for phone in &mut self.phones {
            phone.silent_since_ms.get_or_insert(self.now_ms);
        }
    }

    /// Returns false if the keeper has been killed instead.
    fn survives_effect(&mut self) -> bool {
        let left = self.effects_left.map(|left| left.checked_sub(1));
        self.effects_left = left.flatten();
        if left == Some(None) {
            self.kill_keeper(200);
        }
        self.keeper.is_some()
    }

    fn step_keeper(&mut self) {
        let inputs = std::mem::take(&mut self.inputs);
        let Some(keeper) = &mut self.keeper else { return };
        let diverted = inputs.iter().filter_map(|input| match input {
            Input::Diverted(_, datagram, direction) => Some((datagram.clone(), *direction)),
            _ => None,
        });
        let diverted = Vec::from_iter(diverted);
        let effects = keeper.step(self.now_ms, inputs);
        let wanted = keeper.diverted();
        if let Some(change) = effects
            .store
            .filter(|change| change.entries.is_empty() || self.survives_effect())
        {
            // What the file does not keep must not reach the next process.
            self.ledger
                .apply(serde_json::from_str(&serde_json::to_string(&change).unwrap()).unwrap());
        }
        if effects.diverts_more && self.survives_effect() {
            self.diverted = wanted;
        }
        if let Some(ports) = effects.reserved_ports {
            let gives_up_ms = *self.stranger_gives_up_ms.get_or_insert(self.now_ms + 29_000);
            self.is_strangers_port_free = self.now_ms < gives_up_ms && !ports.contains(&STRANGERS_PORT);
        }
        let passed = diverted
            .into_iter()
            .zip(effects.verdicts)
            .filter(|(_, (_, goes_on))| *goes_on);
        for (datagram, direction) in passed.map(|(packet, _)| packet).chain(effects.datagrams) {
            match direction {
                _ if !self.survives_effect() => {}
                Direction::Inward => self.deliver(&datagram),
                Direction::Outward => self.transmit(&datagram),
            }
        }
        for action in effects.actions {
            let changes_something = !["Getvar", "Ping", "Status"].contains(&action.get("Action"));
            if (!changes_something || self.survives_effect()) && self.is_connected {
                self.actions.push_back(action);
            }
        }
        self.reports.extend(effects.report);
    }

    fn transmit(&mut self, datagram: &Datagram) {
        for _ in 0..=usize::from(self.random.random_bool(self.loss)) {
            if !self.random.random_bool(self.loss) {
                self.network
                    .push((self.now_ms + self.random.random_range(0..300), datagram.clone()));
            }
        }
    }

    fn deliver(&mut self, datagram: &Datagram) {
        if self.now_ms >= self.boots_at_ms {
            self.asterisk
                .receive(&sip::Message::parse(&datagram.payload).unwrap(), datagram.source);
        }
    }

    fn arrive(&mut self, arrived: Datagram) -> Outcome {
        let message = sip::Message::parse(&arrived.payload).unwrap();
        if arrived.destination != VIP {
            let mut phones = self.phones.iter_mut();
            let phone = phones
                .find(|phone| phone.address().ip() == arrived.destination.ip())
                .unwrap();
            if let Some(response) = phone.receive(&message, self.now_ms)? {
                self.transmit(&datagram(&response, arrived.destination, Direction::Inward));
            }
        } else if self.diverted.contains(message.call_id()) {
            self.inputs.push(Input::Diverted(0, arrived, Direction::Inward));
        } else {
            self.deliver(&arrived);
            self.inputs.push(Input::Copied(arrived, Direction::Inward));
        }
        Ok(())
    }

    fn act(&mut self, action: &ami::Message) -> Outcome {
        if action.get("Action") == "Originate" {
            let times = self
                .originated_ms
                .entry(action.get("ChannelId").to_owned())
                .or_default();
            times.retain(|time_ms| self.now_ms < time_ms + 59_000);
            times.push(self.now_ms);
            if self.is_strangers_port_free {
                return Err("the wrong parties");
            }
            if times.len() > 3 {
                return Err("too often");
            }
        }
        self.asterisk.act(action, |number| !self.phones[number].is_unheard);
        Ok(())
    }

    /// Judges a call at the moment when its audio begins to flow.
    fn judge(&mut self, first: &str, second: Option<&str>) -> Outcome {
        let channels = Vec::from_iter(
            [first]
                .into_iter()
                .chain(second)
                .filter_map(|name| self.asterisk.channels.get(name)),
        );
        let parties = Vec::from_iter(channels.iter().map(|channel| channel.party.unwrap()));
        for (channel, &party) in channels.iter().zip(&parties) {
            let phone = &mut self.phones[party];
            phone.silent_since_ms = None;
            let is_right = if second.is_some() {
                phone.partner.is_some_and(|it| parties.contains(&it))
            } else {
                phone.is_waiting
            };
            if !is_right && channels.len() > usize::from(second.is_some()) {
                return Err("the wrong parties");
            } else if phone.is_recorded && phone.is_muted {
                return Err("a muted call is recorded");
            } else if phone.is_recorded && channel.recording != format!("{party}.wav") {
                return Err("a call is not recorded");
            } else if phone.has_limit {
                return Err("a time limit is lost");
            }
        }
        Ok(())
    }

    fn tick(&mut self) -> Outcome {
        self.now_ms += TICK_MS;
        if self.keeper.is_none() && self.now_ms >= self.keeper_starts_at_ms {
            self.keeper = Some(Keeper::new(
                self.ledger.clone(),
                &self.node.to_string(),
                self.random.random(),
                self.now_ms,
            ));
        }
        if !self.is_connected {
            self.asterisk.to_manager.clear();
            if self.keeper.is_some() && self.now_ms >= self.boots_at_ms {
                self.is_connected = true;
                self.inputs.push(Input::Connected);
                self.asterisk.event("FullyBooted", "", &[]);
            }
        }
        let ports = BTreeSet::from_iter((self.asterisk.instance == 1).then_some(STRANGERS_PORT));
        self.inputs.insert(0, Input::Ports(ports));
        // The manager interface keeps its order, but may lag behind the packets.
        if self.random.random_bool(0.7) {
            self.inputs
                .extend(self.asterisk.to_manager.drain(..).map(Input::Manager));
        }
        self.step_keeper();
        if self.random.random_bool(0.5) || self.loss == 0.0 {
            while let Some(action) = self.actions.pop_front() {
                self.act(&action)?;
            }
        }
        for number in 0..self.phones.len() {
            let phone = &self.phones[number];
            if phone.is_hanging_up && self.now_ms.is_multiple_of(1000) {
                self.transmit(&datagram(&phone.request("BYE", 9), phone.address(), Direction::Inward));
            }
        }
        let now_ms = self.now_ms;
        for (_, arrived) in Vec::from_iter(self.network.extract_if(.., |(due_ms, _)| *due_ms <= now_ms)) {
            self.arrive(arrived)?;
        }
        self.asterisk.tick(now_ms);
        for (message, to) in std::mem::take(&mut self.asterisk.to_network) {
            let mut sent = datagram(&message, to, Direction::Outward);
            sent.source.set_port(self.sip_port);
            if String::from_utf8_lossy(&sent.payload).contains(&format!("sip:{MARK}"))
                && !message.header("To").contains("elsewhere")
            {
                self.inputs.push(Input::Diverted(0, sent, Direction::Outward));
            } else {
                self.transmit(&sent);
                self.inputs.push(Input::Copied(sent, Direction::Outward));
            }
        }
        for (first, second) in std::mem::take(&mut self.asterisk.connected) {
            self.judge(&first, second.as_deref())?;
        }
        Ok(())
    }

    pub(super) fn run(&mut self, duration_ms: u64) -> Outcome {
        (0..duration_ms / TICK_MS).try_for_each(|_| self.tick())
    }

    /// Lets everything settle, and then hangs up the calls that are left.
    pub(super) fn finish(&mut self) -> Outcome {
        self.run(self.boots_at_ms.saturating_sub(self.now_ms) + 30_000)?;
        let is_unheard = |party: usize| self.phones[party].is_unheard && !self.phones[party].is_ended;
        if self
            .asterisk
            .channels
            .values()
            .any(|channel| channel.is_restored && channel.party.is_some_and(is_unheard))
        {
            return Err("one-way audio");
        }
        for name in Vec::from_iter(self.asterisk.channels.keys().cloned()) {
            self.asterisk.hang_up(&name, true);
        }
        self.run(80_000)?;
        match self.phones.iter().all(|phone| phone.is_ended) {
            false => Err("a dialog has got no BYE"),
            true if !self.ledger.entries.is_empty() => Err("the ledger keeps a dialog"),
            true => Ok(()),
        }
    }
}

fn datagram(message: &sip::Message, peer: SocketAddr, direction: Direction) -> Datagram {
    let (source, destination) = if direction == Direction::Inward {
        (peer, VIP)
    } else {
        (VIP, peer)
    };
    Datagram {
        source,
        destination,
        payload: message.to_bytes(),
    }
}
