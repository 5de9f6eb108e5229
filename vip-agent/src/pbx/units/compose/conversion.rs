//! Judges from Docker's events whether a vendor's conversion of the data has succeeded. It does no I/O.
//!
//! A *converter* is a container of the project that is none of its services and has another version of a recorded
//! image.
//!
//! 1. Its work is the commands that are run in it, and its main process unless somebody stops that. The commands of a
//!    container with a health check do not count, because the check is one of them.
//! 2. A conversion has succeeded if there was work, and all of it has exited with 0.
//! 3. This agent must have watched it from its beginning. A conversion that has failed or was lost never succeeds
//!    later.
//!
//! A *recorded* image is one that belongs to the data. `pins` explains that record, and uses this verdict.

use std::collections::{BTreeMap, BTreeSet};

/// An event of a container. A *command* is a run of `docker exec`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Event {
    Created,
    CommandBegan,
    CommandEnded { is_success: bool },
    HealthChecked,
    Signalled,
    Ended { is_success: bool },
    Removed,
}

/// What one container has done since its creation.
#[derive(Debug, Default)]
struct Work {
    commands: u64,
    successes: u64,
    has_health_check: bool,
    is_signalled: bool,
    /// Whether the main process has succeeded each time, or `None` if it has never ended without a signal.
    main_process: Option<bool>,
}

impl Work {
    /// Returns whether each kind of work that was done has succeeded.
    fn outcomes(&self) -> impl Iterator<Item = bool> {
        let commands = (self.commands > 0 && !self.has_health_check).then_some(self.successes == self.commands);
        commands.into_iter().chain(self.main_process)
    }
}

#[derive(Debug, Default)]
pub(super) struct Conversion {
    /// The work of each container whose creation was seen, by its id.
    work: BTreeMap<String, Work>,
    converters: BTreeSet<String>,
    /// The `RoleState::epoch` in which this agent saw the conversion begin. The epoch changes whenever another node or
    /// a restore may have changed the data.
    began_in: Option<u64>,
}

impl Conversion {
    pub(super) fn apply_event(&mut self, id: &str, event: Event) {
        match (event, self.work.get_mut(id)) {
            (Event::Created, _) => drop(self.work.insert(id.to_owned(), Work::default())),
            (Event::Removed, _) if !self.converters.contains(id) => drop(self.work.remove(id)),
            (Event::CommandBegan, Some(work)) => work.commands += 1,
            (Event::CommandEnded { is_success }, Some(work)) => work.successes += u64::from(is_success),
            (Event::HealthChecked, Some(work)) => work.has_health_check = true,
            (Event::Signalled, Some(work)) => work.is_signalled = true,
            (Event::Ended { is_success }, Some(work)) if !work.is_signalled => {
                work.main_process = Some(is_success && work.main_process != Some(false));
            }
            _ => {}
        }
    }

    /// Forgets all work, because events may have been missed. Only the events that Docker replays count afterwards.
    pub(super) fn interrupt(&mut self) {
        self.work.clear();
    }

    /// Begins to watch for a new conversion. Call this while the version of the data is known.
    pub(super) fn begin(&mut self, epoch: u64) {
        self.converters.clear();
        self.began_in = Some(epoch);
    }

    pub(super) fn add_converter(&mut self, id: &str) {
        self.converters.insert(id.to_owned());
    }

    /// Applies rules 2 and 3 of the module's documentation.
    pub(super) fn has_succeeded(&self, epoch: u64) -> bool {
        // This is `None` if the creation of any converter was missed.
        let watched = Option::<Vec<_>>::from_iter(self.converters.iter().map(|id| self.work.get(id)));
        self.began_in == Some(epoch) && watched.into_iter().flatten().flat_map(Work::outcomes).min() == Some(true)
    }
}

#[cfg(test)]
mod tests {
    use super::Event::*;
    use super::*;

    #[test]
    fn only_work_that_was_seen_to_succeed_is_a_success() {
        let [good, bad] = [true, false].map(|is_success| CommandEnded { is_success });
        let [done, died] = [true, false].map(|is_success| Ended { is_success });
        let vendor = &[Created, CommandBegan, good, Signalled, died, Removed][..];
        let database = &[
            Created,
            CommandBegan,
            bad,
            CommandBegan,
            good,
            HealthChecked,
            Signalled,
            done,
        ][..];
        for (converters, expected) in [
            (&[vendor][..], true),
            (&[database, vendor], true),
            (&[&[Created, done, Removed]], true),
            (&[database], false),
            (&[&vendor[1..]], false),
            (&[&[Created, died]], false),
            (&[&[Created, Signalled, done]], false),
            (&[&[Created, CommandBegan, good, CommandBegan, Signalled, done]], false),
            (
                &[&[Created, CommandBegan, bad, Signalled, done, Removed], vendor],
                false,
            ),
        ] {
            let mut conversion = Conversion::default();
            conversion.begin(1);
            for (id, events) in ["a", "b"].into_iter().zip(converters) {
                conversion.add_converter(id);
                events.iter().for_each(|event| conversion.apply_event(id, *event));
            }
            assert_eq!(conversion.has_succeeded(1), expected, "{converters:?}");
            assert!(!conversion.has_succeeded(2));
        }
    }
}
