//! A second driver. Its network and disks are calm, and it plays the actions of an operator who restores, clones, empties
//! and recovers machines.
//!
//! It uses none of the models in `promises`, and never asks the product which side is right. Its own [`ledger`] judges:
//!
//! 1. The product destroys no acknowledged write. Only an operator's action may remove the last copy.
//! 2. When two sides meet, the one that the rules name goes on ([`contest`]).
//! 3. No order crosses from one side to the other.
//! 4. Doing what status advises, one node at a time, ends in a healthy cluster, and has saved every write that is not
//!    served ([`advice`]).
//!
//! The first seeds enumerate all short sequences of actions, and the others draw longer ones.

mod action;
mod advice;
mod contest;
mod export;
mod ledger;
mod play;

pub use action::ENUMERATED;

use super::run::{Outcome, judge, world_without_faults};
use super::world::Options;
use action::Script;

/// Plays the sequence of this seed. `Options::skip` leaves out the steps with those numbers.
pub fn run(options: &Options) -> Outcome {
    play(options, &Script::of(options.seed))
}

/// Plays a sequence that is written as the failure report shows it, such as `"rehearse 3, restart-all, revert 3"`. Node 1 is
/// the one that is active at first.
pub fn run_text(options: &Options, text: &str) -> Result<Outcome, String> {
    Ok(play(options, &Script::parse(text)?))
}

fn play(options: &Options, script: &Script) -> Outcome {
    let mut world = world_without_faults(options);
    (world.has_model, world.has_register, world.clients.quiet) = (false, true, true);
    world.vip_mix.ungated_agents = 0;
    let mut outcome = judge(options, world, |world| play::play(world, script));
    outcome
        .story
        .push(format!("the actions: {}", script.without(&options.skip)));
    outcome.planned = (0..script.steps.len() as u32).collect();
    outcome
}
