//! Numbers the actions for Asterisk, and remembers what each answer is for.

use std::collections::{BTreeMap, BTreeSet};

use crate::wire::ami::Message;

#[derive(Debug, Clone)]
pub(super) enum Purpose {
    Instance,
    /// Asterisk's ports. They count only if it answers afterwards, because its death closes them.
    Ping(BTreeSet<u16>),
    /// The first list of all channels.
    Stock,
    /// The value of a function on a channel. Its call has no plan meanwhile.
    Fact {
        channel: String,
        function: &'static str,
    },
    /// The status of one channel. Its call has no plan meanwhile.
    Status {
        channel: String,
    },
    /// The attempt to restore the dialog with this Call-ID fails if the action does.
    Originate(String),
    /// The same, and the dialog's INVITE waits for it.
    Record(String),
    /// The number of RTP packets that have arrived in the dialog with this Call-ID.
    Audio(String),
}

#[derive(Default)]
pub(super) struct Manager {
    pub(super) actions: Vec<Message>,
    awaited: BTreeMap<u64, Purpose>,
    last_id: u64,
}

impl Manager {
    /// Sends an action whose answer does not matter.
    pub(super) fn tell(&mut self, action: Message) {
        self.actions.push(action);
    }

    pub(super) fn ask(&mut self, action: Message, purpose: Purpose) {
        self.last_id += 1;
        self.awaited.insert(self.last_id, purpose);
        self.tell(action.with("ActionID", self.last_id));
    }

    /// Returns the purpose of the action that this message completes. A list is complete with its last event, and an
    /// origination when its channel has answered.
    pub(super) fn completed_by(&mut self, message: &Message) -> Option<Purpose> {
        let id = message.get("ActionID").parse().ok()?;
        let is_complete = match (self.awaited.get(&id)?, message.get("Event")) {
            (Purpose::Stock | Purpose::Status { .. } | Purpose::Originate(_), "") => !message.is_success(),
            (_, event) => event != "Status",
        };
        is_complete.then(|| self.awaited.remove(&id))?
    }
}
