//! An Asterisk with channels, bridges, a manager interface and the SIP transactions that the keeper meets.

use std::collections::{BTreeMap, VecDeque};
use std::net::SocketAddr;

use super::phone::{AUDIO_PORT, Phone, ROUTES, description};
use crate::wire::{ami, sdp, sip};

#[derive(Default)]
pub(super) struct Channel {
    pub(super) id: String,
    /// The phone whose audio it has.
    pub(super) party: Option<usize>,
    pub(super) application: String,
    pub(super) data: String,
    pub(super) bridge: Option<(String, &'static str)>,
    pub(super) recording: String,
    pub(super) hangs_up_at: u64,
    pub(super) is_restored: bool,
    pub(super) is_on_hold: bool,
    /// The arguments of the application that it runs once it is answered, or the channel that has dialled it.
    arguments: String,
    caller: Option<String>,
    /// Any request in its dialog, and where that goes.
    dialog: Option<(sip::Message, SocketAddr)>,
}

struct Transaction {
    request: sip::Message,
    to: SocketAddr,
    sent: u32,
    due_ms: u64,
}

#[derive(Default)]
pub(super) struct Asterisk {
    pub(super) instance: u32,
    pub(super) channels: BTreeMap<String, Channel>,
    pub(super) to_manager: VecDeque<ami::Message>,
    pub(super) to_network: Vec<(sip::Message, SocketAddr)>,
    /// The channels that have just been bridged with each other, or have entered a queue.
    pub(super) connected: Vec<(String, Option<String>)>,
    pub(super) cannot_record: bool,
    transactions: Vec<Transaction>,
    count: u32,
}

impl Asterisk {
    pub(super) fn new(instance: u32) -> Self {
        Self {
            instance,
            ..Self::default()
        }
    }

    fn unique(&mut self) -> String {
        self.count += 1;
        format!("{}.{}", self.instance, self.count)
    }

    pub(super) fn event(&mut self, kind: &str, name: &str, fields: &[(&str, &str)]) {
        let event = ami::Message::default().with("Event", kind).with("Channel", name);
        self.to_manager
            .push_back(fields.iter().fold(event, |event, (key, value)| event.with(key, value)));
    }

    pub(super) fn channel_of(&self, phone: usize) -> Option<String> {
        let found = self.channels.iter().find(|(_, channel)| channel.party == Some(phone));
        found.map(|(name, _)| name.clone())
    }

    pub(super) fn channel(&mut self, name: &str) -> &mut Channel {
        self.channels.get_mut(name).unwrap()
    }

    fn add(&mut self, channel: Channel) -> String {
        let name = format!("PJSIP/{}", self.unique());
        self.channels.insert(name.clone(), channel);
        self.event("Newchannel", &name, &[]);
        name
    }

    /// Adds the channel of an ordinary call.
    pub(super) fn answer(&mut self, phone: &Phone, application: &str, data: &str) -> String {
        let mut request = sip::Message::request("BYE", &phone.contact(), 7);
        request.add("Call-ID", phone.call_id());
        request.add("From", phone.pbx());
        request.add("To", phone.own());
        request.add("Route", ROUTES.map(|route| format!("<{route}>")).join(","));
        let channel = Channel {
            id: self.unique(),
            party: Some(phone.number),
            application: application.to_owned(),
            data: data.to_owned(),
            dialog: Some((request, phone.address())),
            ..Channel::default()
        };
        let name = self.add(channel);
        self.event("Newstate", &name, &[("ChannelStateDesc", "Up")]);
        name
    }

    pub(super) fn bridge(&mut self, names: [&str; 2], kind: &'static str) {
        let id = self.unique();
        for name in names {
            if self.channel(name).bridge.replace((id.clone(), kind)).is_some() {
                self.event("BridgeLeave", name, &[]);
            }
            self.event("BridgeEnter", name, &[("BridgeUniqueid", &id), ("BridgeType", kind)]);
        }
    }

    pub(super) fn record(&mut self, name: &str, file: &str) {
        self.channel(name).recording = file.to_owned();
        self.event("MixMonitorStart", name, &[]);
    }

    fn begin(&mut self, mut request: sip::Message, to: SocketAddr) {
        request.set("Via", format!("SIP/2.0/UDP pbx;branch=z9hG4bK{}", self.unique()));
        self.transactions.push(Transaction {
            request,
            to,
            sent: 0,
            due_ms: 0,
        });
    }

    fn dial(&mut self, dial_string: &str, mut channel: Channel) {
        let uri = dial_string.splitn(3, '/').nth(2).unwrap();
        let to = uri.split_once('@').unwrap().1.parse().unwrap();
        let mut invite = sip::Message::request("INVITE", uri, 30_000 - self.count);
        invite.add("Call-ID", self.unique());
        invite.add("From", format!("<sip:pbx>;tag={}", self.unique()));
        invite.add("To", format!("<{uri}>"));
        invite.add("Supported", "100rel, timer");
        invite.body = description(1, self.count.into(), false);
        channel.dialog = Some((invite.clone(), to));
        channel.is_restored = true;
        let name = self.add(channel);
        self.begin(invite, to);
        self.event("DialBegin", "", &[("DestChannel", &name), ("DialString", dial_string)]);
    }

    pub(super) fn hang_up(&mut self, name: &str, sends_bye: bool) {
        let Some(channel) = self.channels.remove(name) else {
            return;
        };
        self.event("Hangup", name, &[]);
        if let Some((mut bye, to)) = channel.dialog.filter(|_| sends_bye && channel.party.is_some()) {
            bye.method = "BYE".to_owned();
            bye.cseq += 1;
            bye.body.clear();
            self.begin(bye, to);
        }
        let is_partner = |other: &Channel| {
            other.caller.as_deref() == Some(name)
                || (other.bridge == channel.bridge && other.bridge.as_ref().is_some_and(|(_, kind)| *kind == "basic"))
        };
        let partners = self
            .channels
            .iter()
            .filter(|(_, other)| is_partner(other))
            .map(|(name, _)| name.clone());
        for partner in Vec::from_iter(partners.chain(channel.caller)) {
            self.hang_up(&partner, true);
        }
    }

    fn with_call_id(&self, call_id: &str) -> Option<String> {
        let has = |channel: &Channel| channel.dialog.as_ref().is_some_and(|(it, _)| it.call_id() == call_id);
        self.channels
            .iter()
            .find(|(_, channel)| has(channel))
            .map(|(name, _)| name.clone())
    }

    pub(super) fn tick(&mut self, now_ms: u64) {
        for transaction in self.transactions.iter_mut().filter(|it| it.due_ms <= now_ms) {
            transaction.due_ms = now_ms + (500 << transaction.sent.min(3));
            transaction.sent += 1;
            self.to_network.push((transaction.request.clone(), transaction.to));
        }
        self.transactions.retain(|transaction| transaction.sent < 11);
    }

    pub(super) fn receive(&mut self, message: &sip::Message, from: SocketAddr) {
        let name = self.with_call_id(message.call_id());
        let Some(code) = message.code() else {
            if message.method != "ACK" {
                self.to_network
                    .push((message.response(if name.is_some() { 200 } else { 481 }, "Reason"), from));
            }
            match (name, &*message.method) {
                (Some(name), "BYE") => self.hang_up(&name, false),
                (Some(name), "INVITE") => self.channel(&name).is_on_hold = sdp::is_on_hold(&message.body),
                _ => {}
            }
            return;
        };
        let is_answered =
            |it: &mut Transaction| it.request.branch() == message.branch() && it.request.cseq == message.cseq;
        let transaction = self.transactions.extract_if(.., is_answered).next();
        let Some((Transaction { mut request, to, .. }, name)) = transaction.zip(name) else {
            return;
        };
        match code {
            200 => self.take_answer(&name, message),
            302 | 407 => {
                request.cseq += 1;
                if code == 302 {
                    request.set("To", "<sip:elsewhere>");
                }
                self.channel(&name).dialog = Some((request.clone(), to));
                self.begin(request, to);
            }
            _ => self.hang_up(&name, false),
        }
    }

    fn take_answer(&mut self, name: &str, answer: &sip::Message) {
        let port = sdp::value(&answer.body, "m=audio ").unwrap().split(' ').next().unwrap();
        let channel = self.channel(name);
        channel.party = Some(port.parse::<usize>().unwrap() - AUDIO_PORT);
        channel.dialog.as_mut().unwrap().0.set("To", answer.header("To"));
        channel.data = channel.arguments.clone();
        let (caller, application, data) = (
            channel.caller.clone(),
            channel.application.clone(),
            channel.data.clone(),
        );
        self.event("Newstate", name, &[("ChannelStateDesc", "Up")]);
        if let Some(caller) = caller {
            self.bridge([&caller, name], "basic");
            self.connected.push((caller, Some(name.to_owned())));
        } else if application == "Queue" {
            self.event("QueueCallerJoin", name, &[]);
            self.connected.push((name.to_owned(), None));
        } else {
            let id = self.unique();
            let callee = Channel {
                id,
                application: "AppDial".into(),
                caller: Some(name.to_owned()),
                ..Channel::default()
            };
            self.dial(data.split(',').next().unwrap(), callee);
        }
    }

    fn list(&mut self, only: &str, id: &str) {
        let mut events = Vec::new();
        for (name, channel) in self
            .channels
            .iter()
            .filter(|(name, _)| only.is_empty() || *name == only)
        {
            let status = ami::Message::default()
                .with("Event", "Status")
                .with("Channel", name)
                .with("ActionID", id);
            events.push(
                status
                    .with("Uniqueid", &channel.id)
                    .with("Linkedid", &channel.id)
                    .with("Application", &channel.application)
                    .with("Data", &channel.data)
                    .with("TimeToHangup", channel.hangs_up_at)
                    .with("Variable", format!("MIXMONITOR_FILENAME={}", channel.recording)),
            );
        }
        self.to_manager.extend(events);
        self.event("StatusComplete", "", &[("ActionID", id)]);
    }

    /// `is_heard` tells whether a phone's audio arrives.
    pub(super) fn act(&mut self, action: &ami::Message, is_heard: impl Fn(usize) -> bool) {
        let (kind, name, id) = (action.get("Action"), action.get("Channel"), action.get("ActionID"));
        let found = self
            .channels
            .iter()
            .find(|(own, channel)| *own == name || channel.id == name);
        let is_success = (found.is_some() || name.is_empty() || kind == "Originate")
            && !(kind == "MixMonitor" && self.cannot_record);
        let value = found.map(|(_, channel)| match action.get("Variable") {
            "CHANNEL(pjsip,call-id)" => channel.dialog.as_ref().unwrap().0.call_id().to_owned(),
            "CHANNEL(endpoint)" => "phone".to_owned(),
            "CHANNEL(rtcp,rxcount)" => u8::from(channel.party.is_some_and(is_heard)).to_string(),
            _ => String::new(),
        });
        let name = found.map_or(name, |(own, _)| own).to_owned();
        let response = ami::Message::default().with("Response", if is_success { "Success" } else { "Error" });
        let response = response.with("ActionID", id).with("Value", value.unwrap_or_default());
        self.to_manager
            .push_back(response.with("CoreStartupTime", self.instance));
        match kind {
            _ if !is_success => {}
            "Status" => self.list(&name, id),
            "MixMonitor" if action.get("Options").contains('a') => self.record(&name, action.get("File")),
            "Hangup" => self.hang_up(&name, true),
            "Originate" => {
                let arguments = action
                    .0
                    .iter()
                    .find_map(|(_, value)| value.strip_prefix("HOLDFAST_ARGUMENTS="));
                let channel = Channel {
                    id: action.get("ChannelId").to_owned(),
                    application: if action.get("Context") == "holdfast-queue" {
                        "Queue"
                    } else {
                        "Dial"
                    }
                    .into(),
                    arguments: arguments.unwrap().replace('\\', ""),
                    ..Channel::default()
                };
                self.dial(&name, channel);
            }
            _ => {}
        }
    }
}
