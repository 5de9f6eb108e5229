//! Released items that the product no longer calls. `keys::Key` has replaced the keys as text.

pub mod orders {
    use holdfast_proto::control::{Order, Orders};

    use crate::keys::{Key, Record};

    pub const STOP: &str = "stop";
    pub const MAINTENANCE: &str = "maintenance";
    pub const RESTART: &str = "restart";
    pub const CLEAR: &str = "clear";
    pub const TAKE_VIP: &str = "take-vip";
    pub const DRILL: &str = "drill/term";
    pub const WAITING: &str = "waiting/idle";
    pub const DRAIN_PREFIX: &str = "drain/";
    pub const SNAPSHOT_PREFIX: &str = "snapshot/";
    pub const RESTART_PREFIX: &str = "restart/";
    pub const RECORD_PREFIX: &str = "record/";
    pub const STOPPED_RECORD: &str = "stopped/";
    pub const UPGRADE_RECORD: &str = "upgrade/";
    pub const IMAGES_RECORD: &str = "images/";
    pub const VERSION_RECORD: &str = "version/";
    pub const VIPS_RECORD: &str = "vips";

    pub fn is_urgent(key: &str) -> bool {
        Key::parse(key).and_then(Key::record).is_some_and(Record::is_urgent)
    }

    pub fn is_command(key: &str) -> bool {
        Key::parse(key).map_or(!key.contains('/'), Key::is_command)
    }

    pub fn agent_record(node: &str) -> String {
        Record::Agent(node).to_string()
    }

    pub fn force(node: &str) -> String {
        Key::Force(node).to_string()
    }

    pub fn proven(node: &str) -> String {
        Key::Proven(node).to_string()
    }

    pub fn drain(node: &str) -> String {
        Key::Drain(node).to_string()
    }

    pub fn local_stop(node: &str) -> String {
        Key::LocalStop(node).to_string()
    }

    /// Returns the orders with this prefix, each with the rest of its key.
    pub fn below<'a>(orders: &'a Orders, prefix: &'a str) -> impl Iterator<Item = (String, &'a Order)> {
        (orders.by_key.iter()).filter_map(move |(key, order)| Some((key.strip_prefix(prefix)?.to_owned(), order)))
    }

    /// Returns the order with this key, if it is switched on.
    pub fn in_force<'a>(orders: &'a Orders, key: &str) -> Option<&'a Order> {
        orders.by_key.get(key).filter(|order| order.on)
    }

    /// Returns 0 if the order was never given.
    pub fn revision(orders: &Orders, key: &str) -> u64 {
        orders.by_key.get(key).map_or(0, |order| order.revision)
    }
}

pub mod jobs {
    use crate::keys::{Key, Pair};

    pub const SET_UP: &str = "backup/set-up";
    pub const MAX_AGE: &str = "backup/max-age-s";

    pub fn success_key(job: &str) -> String {
        Key::JobSuccess(job).to_string()
    }

    pub fn failure_key(node: &str, job: &str) -> String {
        Key::JobFailure(Pair(node, job)).to_string()
    }

    pub fn cannot_start_key(node: &str) -> String {
        Key::BackupCannotStart(node).to_string()
    }
}

pub mod procedures {
    pub fn key(node: &str) -> String {
        crate::keys::Key::Procedures(node).to_string()
    }
}
