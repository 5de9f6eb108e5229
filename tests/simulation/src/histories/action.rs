//! The operator's actions, and the sequences of them that a seed stands for.

use crate::random::Random;
use std::collections::BTreeSet;
use std::fmt;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verb {
    /// Each side that serves acknowledges a write.
    Write,
    /// Each side that serves writes until its log has lost all earlier entries.
    TurnOver,
    Wait,
    RestartAll,
    /// Restores the network.
    Heal,
    /// Copies the running machine's disks into its image.
    HotSnapshot,
    /// Shuts the machine down for the copy, and starts it again.
    ColdSnapshot,
    /// Clones the running machine into its image, and runs `holdfast recover --alone` on the clone.
    Rehearse,
    /// Replaces the machine with its image.
    Revert,
    /// Starts the image in the machine's place, and keeps the machine as the image.
    Swap,
    /// Switches all three off, and reverts and starts the other two.
    RevertOthers,
    /// Does the same with the backups from before the first action.
    RestoreOthers,
    Empty,
    Off,
    On,
    OthersOff,
    OthersOn,
    /// Cuts the machine off from the other two.
    Cut,
    Recover,
    /// `holdfast recover --empty`
    Confirm,
    /// `holdfast node replace`, with a machine at a new address.
    Replace,
    /// `holdfast pbx stop`
    Stop,
}

/// The verbs with their names. The first five concern no particular node.
const VERBS: [(Verb, &str); 22] = [
    (Verb::Write, "write"),
    (Verb::TurnOver, "turn-over"),
    (Verb::Wait, "wait"),
    (Verb::RestartAll, "restart-all"),
    (Verb::Heal, "heal"),
    (Verb::HotSnapshot, "hot-snapshot"),
    (Verb::ColdSnapshot, "cold-snapshot"),
    (Verb::Rehearse, "rehearse"),
    (Verb::Revert, "revert"),
    (Verb::Swap, "swap"),
    (Verb::RevertOthers, "revert-others"),
    (Verb::RestoreOthers, "restore-others"),
    (Verb::Empty, "empty"),
    (Verb::Off, "off"),
    (Verb::On, "on"),
    (Verb::OthersOff, "others-off"),
    (Verb::OthersOn, "others-on"),
    (Verb::Cut, "cut"),
    (Verb::Recover, "recover"),
    (Verb::Confirm, "confirm"),
    (Verb::Replace, "replace"),
    (Verb::Stop, "stop"),
];
const GENERAL: u64 = 5;
const OF_A_NODE: u64 = VERBS.len() as u64 - GENERAL;
/// The number of different actions, and of those that do not name node 3.
const ACTIONS: u64 = GENERAL + 3 * OF_A_NODE;
const FIRST_ACTIONS: u64 = GENERAL + 2 * OF_A_NODE;
/// The seeds below this number stand for all sequences of two actions. The two standbys are alike at first, so none begins
/// with node 3.
pub const ENUMERATED: u64 = FIRST_ACTIONS * ACTIONS;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Step {
    pub(super) verb: Verb,
    /// 1 is the node that is active at first. It is 0 if the verb concerns no node.
    pub(super) node: u64,
    /// The next action follows before the cluster has settled.
    pub(super) is_hurried: bool,
}

impl Step {
    fn numbered(number: u64) -> Self {
        let (verb, node) = match number.checked_sub(GENERAL) {
            None => (number, 0),
            Some(rest) => (GENERAL + rest % OF_A_NODE, 1 + rest / OF_A_NODE),
        };
        Self {
            verb: VERBS[verb as usize].0,
            node,
            is_hurried: false,
        }
    }

    fn parse(text: &str) -> Option<Self> {
        let mut words = text.trim_end_matches('!').split_whitespace();
        let name = words.next()?;
        let at = VERBS.iter().position(|(_, known)| *known == name)?;
        let node = words.next().map_or(Some(0), |node| node.parse().ok())?;
        let is_valid = if (at as u64) < GENERAL {
            node == 0
        } else {
            (1..=3).contains(&node)
        };
        is_valid.then_some(Self {
            verb: VERBS[at].0,
            node,
            is_hurried: text.ends_with('!'),
        })
    }
}

impl fmt::Display for Step {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (_, name) = VERBS
            .iter()
            .find(|(verb, _)| *verb == self.verb)
            .expect("each has a name");
        let node = if self.node == 0 {
            String::new()
        } else {
            format!(" {}", self.node)
        };
        write!(out, "{name}{node}{}", if self.is_hurried { "!" } else { "" })
    }
}

#[derive(Clone, Debug)]
pub(super) struct Script {
    pub(super) steps: Vec<Step>,
    /// Nothing is written unless a step does it. Otherwise each side that serves writes after each step.
    pub(super) is_idle: bool,
}

const IDLE: &str = "idle: ";

impl Script {
    pub(super) fn of(seed: u64) -> Self {
        if seed < ENUMERATED {
            let steps = [seed / ACTIONS, seed % ACTIONS].map(Step::numbered).into();
            return Self { steps, is_idle: false };
        }
        let mut random = Random::of(seed, 40);
        let (length, favourite) = (random.between(3, 11), random.between(1, 4));
        let mut steps = Vec::from_iter((0..length).map(|_| Step::numbered(random.between(0, ACTIONS))));
        for step in &mut steps {
            // Most faults need several actions on one machine.
            if step.node != 0 && random.chance(400) {
                step.node = favourite;
            }
            step.is_hurried = random.chance(200);
        }
        let is_idle = random.chance(200);
        Self { steps, is_idle }
    }

    pub(super) fn parse(text: &str) -> Result<Self, String> {
        let step = |text: &str| Step::parse(text.trim()).ok_or_else(|| format!("{text:?} is not an action"));
        Ok(Self {
            steps: text
                .trim_start_matches(IDLE)
                .split(',')
                .map(step)
                .collect::<Result<_, _>>()?,
            is_idle: text.starts_with(IDLE),
        })
    }

    /// Returns the text of the steps that are not skipped.
    pub(super) fn without(&self, skipped: &BTreeSet<u32>) -> String {
        let played = (0..).zip(&self.steps).filter(|(number, _)| !skipped.contains(number));
        let texts = Vec::from_iter(played.map(|(_, step)| step.to_string()));
        format!("{}{}", if self.is_idle { IDLE } else { "" }, texts.join(", "))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_enumerated_sequences_differ_and_every_sequence_reads_back() {
        let text = |seed| Script::of(seed).without(&BTreeSet::new());
        assert_eq!(BTreeSet::from_iter((0..ENUMERATED).map(text)).len() as u64, ENUMERATED);
        for seed in 0..2 * ENUMERATED {
            let (script, read) = (Script::of(seed), Script::parse(&text(seed)).unwrap());
            assert_eq!((read.steps, read.is_idle), (script.steps, script.is_idle));
        }
    }
}
