//! The part of a restore's marker that the daemon reads.

use std::path::Path;

use holdfast_health::status::End;
use holdfast_proto::control::Orders;
use serde::{Deserialize, Serialize};

use crate::procedure::files::Files;

/// The name of the procedure.
pub const RESTORE: &str = "restore";

/// The procedure that has written the marker last.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Origin {
    pub node: String,
    pub id: u64,
}

impl Origin {
    /// Returns true if `holdfast procedure abort --force` has ended this restore, so that only an operator resumes it.
    pub fn is_forgotten(&self, given: &Orders, own_node: &str, config_file: &Path) -> bool {
        let own = (self.node == own_node).then(|| Files::new(config_file, RESTORE).end());
        let end = End::recorded(given, &self.node, RESTORE).max(own.and_then(|it| it.ok()?));
        end.is_some_and(|end| end.is_forgotten && end.covers(self.id))
    }

    /// Returns `None` for the marker of release 0.3.0 or earlier, which only an operator resumes.
    pub(crate) fn of_marker(marker: &[u8]) -> Option<Self> {
        #[derive(Deserialize)]
        struct Marker {
            procedure: Option<Origin>,
        }
        serde_json::from_slice::<Marker>(marker).ok()?.procedure
    }
}
