//! Lists this machine's TCP connections and listening ports.

pub(crate) mod list;
pub(crate) mod scan;
