//! Mutations: bugs that are inserted on purpose, to check that the tests in `supervision_model` detect them. They can
//! be switched on only in this crate's tests.

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Mutation {
    /// A crash does not count against the budget if systemd restarts the service.
    CrashesAreFree,
    /// The start that follows a crash gets neither a start timeout nor a grace period.
    NoGraceAfterCrash,
    /// A unit that has died during its start has no fault until the start timeout ends.
    DeadStartIsAwaited,
    /// A failing unit gets a new grace period and a new count when its dependency is back.
    HangsAddUp,
    /// A failing unit is restarted as soon as its dependency is back, without another probe.
    NoProbeAfterDependency,
}

#[cfg(test)]
thread_local! {
    pub(crate) static ACTIVE: std::cell::Cell<Option<Mutation>> = const { std::cell::Cell::new(None) };
}

impl Mutation {
    pub(crate) fn is_on(self) -> bool {
        #[cfg(test)]
        let active = ACTIVE.get();
        #[cfg(not(test))]
        let active = None;
        active == Some(self)
    }
}
