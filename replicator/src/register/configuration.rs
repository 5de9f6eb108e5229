//! Decides whether `holdfast config apply` takes effect, and stores that *decision* in the register (see the parent
//! module). The *coordinator* is the node on which the command runs.
//!
//! 1. The coordinator decides for the new configuration if a quorum accepts it and no node refuses it.
//! 2. A node changes its file only for a decision that a quorum has stored. So whichever node dies, all nodes install
//!    the configuration or none does.
//! 3. A node installs each decision once, so it does not undo later edits of its file.

use holdfast_proto::control::{Order, Orders};

use super::{Environment, QUORUM, WriteError, exchange, record, reserve};

/// A configuration that all nodes must install. It may hold secrets, so this type does not implement `Debug`.
pub struct Decision {
    /// The transaction in which the nodes have validated the text. It is never 0.
    pub id: u64,
    /// The coordinator's complete file.
    pub text: String,
}

/// A node's answer to a proposed configuration.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Vote {
    Accepts,
    Refuses,
    Absent,
}

/// What the coordinator does after the votes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verdict {
    /// Store the decision in the register, with [`decide`].
    Decide,
    Abort,
}

/// Counts the votes of all nodes.
pub fn verdict(votes: &[Vote]) -> Verdict {
    let accepting = votes.iter().filter(|vote| **vote == Vote::Accepts).count();
    if accepting >= QUORUM && !votes.contains(&Vote::Refuses) {
        Verdict::Decide
    } else {
        Verdict::Abort
    }
}

/// Like `verdict`, for a coordinator that serves alone and so needs no peer.
pub fn verdict_alone(votes: &[Vote]) -> Verdict {
    if votes.contains(&Vote::Accepts) && !votes.contains(&Vote::Refuses) {
        Verdict::Decide
    } else {
        Verdict::Abort
    }
}

/// Stores a decision on a quorum. Its value in the register is the id on the first line, followed by the text.
pub async fn decide(node: &impl Environment, decision: &Decision) -> Result<(), WriteError> {
    let reserved = reserve(node).await?;
    store(
        node,
        Some(Order {
            value: format!("{}\n{}", decision.id, decision.text),
            ..reserved
        }),
    )
    .await
}

async fn store(node: &impl Environment, configuration: Option<Order>) -> Result<(), WriteError> {
    let change = Orders {
        configuration,
        ..Orders::default()
    };
    exchange(node, &change, QUORUM)
        .await
        .map(drop)
        .map_err(WriteError::Unconfirmed)
}

fn decision(copy: &Orders) -> Option<Decision> {
    let (id, text) = copy.configuration.as_ref()?.value.split_once('\n')?;
    Some(Decision {
        id: id.parse().ok()?,
        text: text.to_owned(),
    })
}

/// Returns the id of the last decision, or 0.
pub fn id(copy: &Orders) -> u64 {
    decision(copy).map_or(0, |decision| decision.id)
}

/// Returns the key under which this node records the id of the decision that it has installed last.
fn installed_key(node: &impl Environment) -> String {
    holdfast_health::status::Key::Configured(&node.own_name()).to_string()
}

/// Returns the decision that this node has yet to install. Call [`mark_installed`] once the file is durable.
pub async fn pending(node: &impl Environment) -> Result<Option<Decision>, WriteError> {
    loop {
        let copy = node.copy();
        let installed = copy
            .by_key
            .get(&installed_key(node))
            .and_then(|order| order.value.parse().ok());
        let Some(decision) = decision(&copy).filter(|decision| Some(decision.id) != installed) else {
            return Ok(None);
        };
        // The coordinator may have died before a quorum had the decision, so store it on one before it is installed
        // (rule 2 above). The answers may bring a newer decision, which the next iteration takes.
        store(node, copy.configuration).await?;
        if decision.id == id(&node.copy()) {
            return Ok(Some(decision));
        }
    }
}

pub fn mark_installed(node: &impl Environment, id: u64) {
    record(node, &installed_key(node), true, id.to_string());
}

#[cfg(test)]
mod tests {
    use super::Vote::*;
    use super::*;

    #[test]
    fn one_node_may_be_absent_but_none_may_refuse() {
        assert_eq!(verdict(&[Accepts, Accepts, Absent]), Verdict::Decide);
        for votes in [[Accepts, Accepts, Refuses], [Accepts, Absent, Absent]] {
            assert_eq!(verdict(&votes), Verdict::Abort, "{votes:?}");
        }
    }
}
