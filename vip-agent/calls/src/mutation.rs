//! Mutations: bugs that are inserted on purpose, to check that the tests in `model` detect them. They can be switched
//! on only in this crate's tests.

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Mutation {
    /// Two callers who are parked in the same bridge count as a call.
    AnyBridgeIsACall,
    /// A restored channel may get a port to which the party of another call still sends.
    PortsAreForgotten,
    /// The ledger stays valid although the program stops before Asterisk.
    UnwatchedIsTrusted,
    /// An INVITE of an attempt that has ended leaves the server.
    UnknownInviteLeaves,
    /// Asterisk sees a redirect, and follows it.
    RedirectIsPassedOn,
    /// A party is invited before the recording runs.
    RecordingIsNotAwaited,
    MuteIsIgnored,
    TimeLimitIsIgnored,
    EncryptionIsIgnored,
    AudioIsNotChecked,
    RestoresAreNotCounted,
    AgeIsIgnored,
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
