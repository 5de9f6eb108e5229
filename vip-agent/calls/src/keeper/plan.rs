//! What restoring a dialog takes, or why it must end. The ledger stores these.

use serde::{Deserialize, Serialize};

use crate::wire::ami;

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
pub(crate) struct Recording {
    pub(crate) file: String,
    /// The options of `MixMonitor`.
    pub(super) options: String,
}

/// Returns the lengths of the header and of a frame, if audio can be appended to a file with this name.
fn layout(file: &str) -> Option<(u64, u64)> {
    match file.rsplit_once('.')?.1 {
        "gsm" => Some((0, 33)),
        "WAV" | "wav49" => Some((60, 65)),
        "g729" => Some((0, 10)),
        "wav" | "wav16" | "ulaw" | "alaw" | "ul" | "al" | "pcm" | "g722" | "raw" => Some((0, 1)),
        other => other.starts_with("sln").then_some((0, 1)),
    }
}

impl Recording {
    pub(super) fn can_go_on(&self) -> bool {
        // These options name a file for each direction. Its directory is not known here, so it cannot be padded.
        let options = ami::options(&self.options, 0).into_iter();
        let mut others = options.filter(|option| option.starts_with(['r', 't']));
        layout(&self.file).is_some() && others.all(|option| layout(option.trim_end_matches(')')) == Some((0, 1)))
    }

    /// Returns how many bytes complete the last frame of the file. Asterisk's buffer ends in the middle of one, and all
    /// further audio would be noise.
    pub(crate) fn padding(&self, length: u64) -> u64 {
        let (header, frame) = layout(&self.file).unwrap_or((0, 1));
        let audio = length.saturating_sub(header);
        audio.next_multiple_of(frame) - audio
    }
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
    UnnamedTransport,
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
            Self::OtherTransport => "a party is not on chan_pjsip with UDP, or its packets were missed",
            Self::UnnamedTransport => "an endpoint does not name its transport",
            Self::Changing => "being connected or transferred",
            Self::Refused => "a party refused the re-INVITE",
            Self::NoAnswer => "a party did not answer the re-INVITE",
            Self::Failed => "Asterisk could not set the call up again",
            Self::NoAudio => "no audio came from a party",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_recording_goes_on_only_after_a_whole_frame() {
        for (file, options, padding) in [
            ("a.wav", "br(in.sln16)", Some(0)),
            ("a.gsm", "", Some(1)),
            ("a.WAV", "", Some(52)),
            ("a.wav", "t(out.gsm)", None),
            ("a.ogg", "", None),
            ("", "r(in.wav)", None),
        ] {
            let recording = Recording {
                file: file.into(),
                options: options.into(),
            };
            assert_eq!(
                recording.can_go_on().then(|| recording.padding(32_768)),
                padding,
                "{file}"
            );
        }
    }
}
