//! What one kind of procedure adds to the runner: its data, and the checks and actions that only it has.

use anyhow::{Result, bail};
use holdfast_health::status::Owner;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::Context;
use crate::client::outcome::State;
use crate::procedure::runner::{Action, Check};

/// The advice for an unfinished procedure.
pub const RETRY: &str = "Fix the cause. The daemon keeps trying, and `holdfast procedure continue` tries now.";

/// The data of one procedure. It is stored in the record, which later releases read, so no field may be renamed.
///
/// `owner` is the owner that the procedure's orders name, or `None` if the procedure does not mark its orders.
pub trait Job: Serialize + DeserializeOwned {
    /// The key under which the record has the job.
    const KEY: &str;

    fn act(&mut self, cx: &Context, action: &Action, owner: Option<Owner<'_>>) -> Result<()>;

    /// Evaluates a check that procedures do not share.
    fn check(&mut self, _cx: &Context, check: &Check) -> Result<State> {
        bail!("this procedure has no check {check:?}")
    }

    /// Evaluates a shared check that has another meaning for this job. Returns `None` for every other check.
    fn check_instead(&self, _cx: &Context, _check: &Check, _owner: Option<Owner<'_>>) -> Result<Option<State>> {
        Ok(None)
    }

    /// Returns true if this action begins an outage whose length is reported to the operator.
    fn begins_outage(_action: &Action) -> bool {
        false
    }

    /// Returns what the operator can do while the procedure is unfinished.
    fn advice(&self, _is_undoing: bool) -> String {
        RETRY.to_owned()
    }

    /// Ends what must not outlast a procedure that the operator forgets. The record may be unreadable.
    fn forget(_cx: &Context) -> Result<()> {
        Ok(())
    }
}
