//! What restoring a dialog takes, or why it must end. The ledger stores these.

use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Plan {
    pub(super) goal: Goal,
    pub(super) endpoint: String,
    /// The number that was dialled.
    pub(super) extension: String,
    pub(super) codecs: String,
    /// The features that this party may use through DTMF, in the capital letters of `Dial`.
    pub(super) features: String,
    /// The variables and functions to set, with their values.
    pub(super) variables: Vec<(String, String)>,
    pub(super) recordings: Vec<Recording>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Goal {
    /// This party dials the one with that Call-ID. The call record is this party's.
    Dial(String),
    /// The party with that Call-ID dials this one.
    Answer(String),
    /// This party waits in a queue, which has these arguments.
    Queue(String),
}

impl Goal {
    pub(super) fn partner(&self) -> Option<&String> {
        match self {
            Self::Dial(partner) | Self::Answer(partner) => Some(partner),
            Self::Queue(_) => None,
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Recording {
    pub(super) file: String,
    /// The options of `MixMonitor`.
    pub(super) options: String,
}

/// Why a call ends. A call whose parties have different reasons is reported with the first of them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum Reason {
    HungUp,
    TooLate,
    TooOften,
    Unwatched,
    Encrypted,
    NotOnlyAudio,
    TimeLimit,
    Script,
    MutedRecording,
    UnknownRecording,
    NotTwoParties,
    OtherTransport,
    Changing,
    Refused,
    NoAnswer,
    Failed,
    NoAudio,
}

impl Reason {
    pub(crate) fn text(self) -> &'static str {
        match self {
            Self::HungUp => "a party had hung up",
            Self::TooLate => "Asterisk was down for more than 30 s",
            Self::TooOften => "restored three times within a minute",
            Self::Unwatched => "holdfast-calls was not following Asterisk",
            Self::Encrypted => "encrypted audio",
            Self::NotOnlyAudio => "video or fax",
            Self::TimeLimit => "a time limit",
            Self::Script => "controlled by an AGI script",
            Self::MutedRecording => "a muted recording",
            Self::UnknownRecording => "a recording that cannot be continued",
            Self::NotTwoParties => "in a menu, voicemail, a conference or parked",
            Self::OtherTransport => "a party is not on chan_pjsip with UDP",
            Self::Changing => "being connected or transferred",
            Self::Refused => "a party refused the re-INVITE",
            Self::NoAnswer => "a party did not answer the re-INVITE",
            Self::Failed => "Asterisk could not set the call up again",
            Self::NoAudio => "no audio came from a party",
        }
    }
}
