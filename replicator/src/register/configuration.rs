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

/// Counts the votes of all nodes, and returns true if the coordinator may call [`decide`]. A coordinator that serves
/// alone needs no peer.
pub fn is_accepted(votes: &[Vote], is_alone: bool) -> bool {
    let accepting = votes.iter().filter(|vote| **vote == Vote::Accepts).count();
    let needed = if is_alone { 1 } else { QUORUM };
    accepting >= needed && !votes.contains(&Vote::Refuses)
}

/// Stores a decision on a quorum. Its value in the register is the id on the first line, followed by the text.
pub async fn decide(node: &impl Environment, decision: &Decision) -> Result<(), WriteError> {
    let reserved = reserve(node).await?;
    let value = format!("{}\n{}", decision.id, decision.text);
    store(node, Some(Order { value, ..reserved })).await
}

async fn store(node: &impl Environment, configuration: Option<Order>) -> Result<(), WriteError> {
    let change = Orders {
        configuration,
        ..Orders::default()
    };
    exchange(node, &change, QUORUM).await.map_err(WriteError::Unconfirmed)?;
    Ok(())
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
        assert!(is_accepted(&[Accepts, Accepts, Absent], false));
        for votes in [[Accepts, Accepts, Refuses], [Accepts, Absent, Absent]] {
            assert!(!is_accepted(&votes, false), "{votes:?}");
        }
    }
}
