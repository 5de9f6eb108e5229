//! Counts the calls in progress by running the units' `calls_command` in the background.

use super::Runner;
use futures::FutureExt as _;
use holdfast_proto::control::Calls;
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::task::JoinHandle;
use vip_agent_core::BootMs;

const COUNT_EVERY: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(super) struct CallCounter {
    latest: Option<Result<u64, String>>,
    running: Option<JoinHandle<Result<u64, String>>>,
    began: Option<BootMs>,
}

impl CallCounter {
    /// Returns the latest count, and starts the next one when it is due. It never blocks.
    pub(super) fn poll(&mut self, now: BootMs, units: Vec<Arc<Runner>>, runtime: &Handle) -> Calls {
        if let Some(task) = self.running.take_if(|task| task.is_finished()) {
            self.latest = tokio::task::unconstrained(task).now_or_never().and_then(Result::ok);
        }
        if self.running.is_none() && self.began.is_none_or(|began| now.since(began) >= COUNT_EVERY) {
            self.running = Some(runtime.spawn(sum(units)));
            self.began = Some(now);
        }
        match &self.latest {
            Some(Ok(count)) => Calls {
                count: Some(*count),
                ..Calls::default()
            },
            Some(Err(why)) => unknown(why),
            None => unknown("they have not been counted yet"),
        }
    }
}

pub(super) fn unknown(why: &str) -> Calls {
    Calls {
        count: None,
        unknown_because: why.to_owned(),
    }
}

async fn sum(units: Vec<Arc<Runner>>) -> Result<u64, String> {
    let counts = futures::future::try_join_all(units.iter().map(|unit| unit.count_calls()))
        .await
        .map_err(|failure| failure.why)?;
    Ok(counts.into_iter().map(u64::from).sum())
}
