//! Follows Asterisk's channels and bridges through its events, and asks for what the events lack.

use std::collections::{BTreeMap, BTreeSet};

use super::manager::{Manager, Purpose};
use crate::mutation::Mutation;
use crate::wire::ami::{self, Message};

pub(super) const CALL_ID: &str = "CHANNEL(pjsip,call-id)";
pub(super) const ENDPOINT: &str = "CHANNEL(endpoint)";
pub(super) const TARGET: &str = "CHANNEL(pjsip,target_uri)";
pub(super) const FEATURES: &str = "CHANNEL(dtmf_features)";
pub(super) const USER_FIELD: &str = "CDR(userfield)";
/// These functions have the same values on a restored channel.
pub(super) const COPIED: [&str; 2] = ["CHANNEL(musicclass)", "CALLERID(pres)"];
/// So have these on the channel of the caller. All but the first are FreePBX's.
pub(super) const CALL_RECORD: [&str; 6] = [
    USER_FIELD,
    "CDR(recordingfile)",
    "CDR(did)",
    "CDR(cnum)",
    "CDR(cnam)",
    "CDR(outbound_cnum)",
];
/// Functions are not among these, because Asterisk would evaluate them while it locks the channel, and may deadlock.
const VARIABLES: &str =
    "MIXMONITOR_FILENAME,TRANSFER_CONTEXT,QUEUE_PRIO,SIPCALLID,EXTTOCALL,HOLDFAST_NEXT,HOLDFAST_RELAYS";
const STATUS_KEYS: [&str; 15] = [
    "AccountCode",
    "Application",
    "CallerIDName",
    "CallerIDNum",
    "ConnectedLineName",
    "ConnectedLineNum",
    "Context",
    "Data",
    "Exten",
    "Language",
    "Linkedid",
    "Nativeformats",
    "Priority",
    "TimeToHangup",
    "Uniqueid",
];

/// What the events have told about the recording of a channel.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) enum Monitor {
    #[default]
    NoEvent,
    Running {
        options: String,
    },
    Stopped,
    /// The channel has several recordings, or one of the old application `Monitor`.
    Unsupported,
}

#[derive(Debug, Default)]
pub(super) struct Channel {
    /// The values from its status, and those of variables and functions.
    facts: BTreeMap<String, String>,
    /// The number of questions about it that have no answer yet.
    pub(super) unanswered: usize,
    /// All its events have been seen. Nothing else tells whether it runs a script or has a muted recording.
    pub(super) is_followed: bool,
    /// The context of its endpoint, and the number that it has dialled. The dialplan soon leaves both behind.
    pub(super) first_context: String,
    pub(super) first_extension: String,
    pub(super) bridge: Option<String>,
    pub(super) is_waiting: bool,
    pub(super) is_in_script: bool,
    pub(super) monitor: Monitor,
    /// The options of the recording that is about to start.
    pub(super) next_options: String,
    /// Whether what it says, and what it hears, is left out of the recording.
    pub(super) muted: [bool; 2],
}

impl Channel {
    pub(super) fn fact(&self, name: &str) -> &str {
        let value = self.facts.get(name).filter(|value| *value != "<unknown>");
        value.map_or("", String::as_str)
    }

    pub(super) fn call_id(&self) -> Option<&str> {
        [self.fact(CALL_ID), self.fact("SIPCALLID")]
            .into_iter()
            .find(|id| !id.is_empty())
    }

    /// Returns false for a channel that another one has dialled.
    pub(super) fn runs_dialplan(&self) -> bool {
        !["", "AppDial", "AppQueue"].contains(&self.fact("Application"))
    }
}

#[derive(Default)]
pub(super) struct Channels {
    pub(super) by_name: BTreeMap<String, Channel>,
    /// The names of the channels with each Call-ID. A call that leaves and comes back has two.
    by_call_id: BTreeMap<String, BTreeSet<String>>,
    /// The names of the channels in each bridge.
    bridges: BTreeMap<String, BTreeSet<String>>,
    /// The bridges in which the members talk to each other without an application, unlike in a parking lot.
    basic: BTreeSet<String>,
    /// The Call-IDs whose plans may have changed.
    pub(super) changed: BTreeSet<String>,
}

pub(super) fn status_action() -> Message {
    Message::action("Status").with("Variables", VARIABLES)
}

/// Returns the other half of a Local channel.
pub(super) fn twin(name: &str) -> Option<String> {
    let (pair, half) = name.rsplit_once(';').filter(|_| name.starts_with("Local/"))?;
    Some(format!("{pair};{}", if half == "1" { 2 } else { 1 }))
}

impl Channels {
    pub(super) fn with_call_id(&self, call_id: &str) -> Vec<&str> {
        let names = self.by_call_id.get(call_id).into_iter().flatten();
        names.map(String::as_str).collect()
    }

    /// Returns the only other member of a basic bridge.
    pub(super) fn other_member(&self, bridge: &str, name: &str) -> Option<&String> {
        let is_basic = self.basic.contains(bridge) || Mutation::AnyBridgeIsACall.is_on();
        let members = self
            .bridges
            .get(bridge)
            .filter(|members| is_basic && members.len() == 2)?;
        members.iter().find(|member| *member != name)
    }

    /// Notes that the plans of all channels that are connected with this one may have changed.
    fn touch(&mut self, name: &str) {
        let mut seen = BTreeSet::new();
        let mut next = vec![name.to_owned()];
        while let Some(name) = next.pop() {
            if let Some(channel) = self.by_name.get(&name)
                && seen.insert(name.clone())
            {
                self.changed.extend(channel.call_id().map(str::to_owned));
                // A larger bridge has been no call before its last change either.
                let members = channel.bridge.as_ref().and_then(|bridge| self.bridges.get(bridge));
                next.extend(
                    members
                        .filter(|members| members.len() <= 3)
                        .into_iter()
                        .flatten()
                        .cloned(),
                );
                next.extend(twin(&name));
            }
        }
    }

    fn set_bridge(&mut self, name: &str, bridge: Option<&str>) {
        self.touch(name);
        let channel = self.by_name.entry(name.to_owned()).or_default();
        if let Some(left) = std::mem::replace(&mut channel.bridge, bridge.map(str::to_owned))
            && let Some(members) = self.bridges.get_mut(&left)
        {
            members.remove(name);
            if members.is_empty() {
                self.bridges.remove(&left);
                self.basic.remove(&left);
            }
        }
        if let Some(bridge) = bridge {
            self.bridges
                .entry(bridge.to_owned())
                .or_default()
                .insert(name.to_owned());
        }
    }

    fn remove(&mut self, name: &str) {
        self.set_bridge(name, None);
        let channel = self.by_name.remove(name);
        if let Some(call_id) = channel.as_ref().and_then(Channel::call_id)
            && let Some(names) = self.by_call_id.get_mut(call_id)
        {
            names.remove(name);
            if names.is_empty() {
                self.by_call_id.remove(call_id);
            }
        }
    }

    fn ask_facts(&mut self, name: &str, functions: &[&'static str], manager: &mut Manager) {
        for &function in functions.iter().filter(|_| name.starts_with("PJSIP/")) {
            self.by_name.entry(name.to_owned()).or_default().unanswered += 1;
            let action = Message::action("Getvar")
                .with("Channel", name)
                .with("Variable", function);
            let channel = name.to_owned();
            manager.ask(action, Purpose::Fact { channel, function });
        }
    }

    /// Asks for a channel's status, and for its Call-ID unless that is known.
    fn ask_status(&mut self, name: &str, manager: &mut Manager) {
        let channel = self.by_name.entry(name.to_owned()).or_default();
        channel.unanswered += 1;
        let is_known = channel.call_id().is_some();
        let purpose = Purpose::Status {
            channel: name.to_owned(),
        };
        manager.ask(status_action().with("Channel", name), purpose);
        if !is_known {
            self.ask_facts(name, &[CALL_ID, ENDPOINT, TARGET], manager);
        }
    }

    /// Takes the answer to a question about a channel.
    pub(super) fn take_answer(&mut self, name: &str, function: Option<&str>, answer: &Message, manager: &mut Manager) {
        let Some(channel) = self.by_name.get_mut(name) else {
            return;
        };
        channel.unanswered = channel.unanswered.saturating_sub(1);
        if let Some(function) = function.filter(|_| answer.is_success()) {
            channel
                .facts
                .insert(function.to_owned(), answer.get("Value").to_owned());
        }
        if let Some(call_id) = channel.call_id() {
            self.by_call_id
                .entry(call_id.to_owned())
                .or_default()
                .insert(name.to_owned());
        }
        if function.is_none() && (channel.bridge.is_some() || channel.is_waiting) {
            let has_record = channel.runs_dialplan();
            self.ask_facts(name, &[&[FEATURES], &COPIED[..]].concat(), manager);
            if has_record {
                self.ask_facts(name, &CALL_RECORD, manager);
            }
        }
        self.touch(name);
    }

    /// Takes an event. `is_stock` is true during the first list of all channels.
    pub(super) fn take_event(&mut self, event: &Message, is_stock: bool, manager: &mut Manager) {
        let name = event.get("Channel");
        let kind = event.get("Event");
        if kind == "BridgeEnter" && event.get("BridgeType") == "basic" {
            self.basic.insert(event.get("BridgeUniqueid").to_owned());
        }
        if kind == "Newchannel" || (kind == "Status" && is_stock) {
            self.by_name.entry(name.to_owned()).or_default();
        }
        let Some(channel) = self.by_name.get_mut(name) else {
            return;
        };
        match kind {
            "Newchannel" => {
                channel.is_followed = true;
                channel.first_context = event.get("Context").to_owned();
                channel.first_extension = event.get("Exten").to_owned();
            }
            "Hangup" => return self.remove(name),
            // Two channels exchange their names, and leave their recordings and variables behind.
            "Rename" => {
                self.remove(name);
                self.remove(event.get("Newname"));
                return self.ask_status(event.get("Newname"), manager);
            }
            "Status" => {
                let variables = event.0.iter().filter(|(key, _)| key == "Variable");
                let variables = variables.filter_map(|(_, text)| text.split_once('='));
                // Asterisk prints an unset variable as C's null pointer.
                let variables = variables.map(|(key, value)| (key, if value == "(null)" { "" } else { value }));
                let facts = STATUS_KEYS
                    .map(|key| (key, event.get(key)))
                    .into_iter()
                    .chain(variables);
                channel
                    .facts
                    .extend(facts.map(|(key, value)| (key.to_owned(), value.to_owned())));
                for key in ["CallerIDName", "ConnectedLineName"] {
                    channel.facts.insert(key.to_owned(), ami::unescaped(event.get(key)));
                }
            }
            "BridgeLeave" => self.set_bridge(name, None),
            "BridgeEnter" => self.set_bridge(name, Some(event.get("BridgeUniqueid"))),
            "QueueCallerJoin" | "QueueCallerLeave" => channel.is_waiting = kind == "QueueCallerJoin",
            "AGIExecStart" | "AGIExecEnd" => channel.is_in_script = kind == "AGIExecStart",
            "Newexten" if event.get("Application").eq_ignore_ascii_case("MixMonitor") => {
                // The option `d` deletes the file after the command of `MixMonitor`, which is not kept.
                let mut options = ami::options(event.get("AppData"), 1);
                options.retain(|option| !["a", "d"].contains(option));
                channel.next_options = options.concat();
            }
            "MixMonitorStart" if matches!(channel.monitor, Monitor::NoEvent | Monitor::Stopped) => {
                let options = std::mem::take(&mut channel.next_options);
                channel.monitor = Monitor::Running { options };
                channel.muted = [false; 2];
            }
            "MixMonitorStart" | "MonitorStart" => channel.monitor = Monitor::Unsupported,
            "MixMonitorStop" if channel.monitor != Monitor::Unsupported => channel.monitor = Monitor::Stopped,
            "MixMonitorMute" => {
                for (muted, other) in channel.muted.iter_mut().zip(["write", "read"]) {
                    if !event.get("Direction").eq_ignore_ascii_case(other) {
                        *muted = event.get("State") != "0";
                    }
                }
            }
            _ => {}
        }
        let is_answered = kind == "Newstate" && event.get("ChannelStateDesc") == "Up";
        let needs_facts = ["BridgeEnter", "QueueCallerJoin", "MixMonitorStart"].contains(&kind);
        if is_answered || needs_facts {
            self.ask_status(name, manager);
        }
        self.touch(name);
    }

    /// Asks for the facts of the channels that existed before the connection.
    pub(super) fn ask_about_all(&mut self, manager: &mut Manager) {
        for name in Vec::from_iter(self.by_name.keys().cloned()) {
            self.ask_status(&name, manager);
        }
    }
}
