//! The errors of this crate. Each message includes its cause, and none contains credentials.

use crate::store::Rejection;

pub type Result<T, E = Error> = std::result::Result<T, E>;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("{0:#}")]
    Volume(Box<dyn std::error::Error + Send + Sync>),
    #[error("{0} is corrupt")]
    Corrupt(&'static str),
    #[error("{0}")]
    Settings(String),
    #[error("{0}")]
    Unreachable(String),
    #[error("cannot use {0}: {1}")]
    Io(String, std::io::Error),
    #[error(transparent)]
    Rejected(Rejection),
    #[error(
        "{0} does not have the archive's marker; mount the share, or run `holdfast recordings reindex --new-archive` \
         if the archive was replaced"
    )]
    WrongMarker(String),
    #[error(
        "the archive belongs to {0}. This cluster only reads it; if it replaces that cluster, run `holdfast recordings \
         take-over`"
    )]
    NotOwner(String),
    #[error("{0}. Mount the same share from another machine on each PBX server")]
    NotShared(String),
    #[error("another upload has taken the object's name")]
    NameTaken,
    #[error("the archive returned other content than was uploaded")]
    NotStored,
    #[error("cannot delete the object {0}, which may be under Object Lock or read-only: {1}")]
    NotDeleted(String, Box<Error>),
    #[error("it does not match its seal; run `holdfast check`")]
    SealMismatch,
    #[error(
        "it is larger than 1 GiB and over 95 % of it are holes, so it is not read; delete it, or move it out of the \
         recordings"
    )]
    TooSparse,
    #[error(transparent)]
    TooDeep(holdfast_system::safe_path::TooDeep),
    #[error("it has changed meanwhile")]
    Changed,
    #[error("it is open for writing; run the command again when the call has ended")]
    Open,
    #[error("it is under a legal hold; `holdfast recordings release` ends that")]
    Held,
    #[error("nothing was released. Repeat the command with the reason that has ended, which is one of these: {0}")]
    WhichReason(String),
    #[error("it stays, because it may be a prompt; name the file itself, or cover it with archive.delete_include")]
    MayBePrompt,
    #[error("the archive has no intact copy of it yet; see `holdfast status`, and run the command again")]
    NotArchived,
    #[error("it has other names, which would keep its content; delete those first")]
    Linked,
    #[error("it was archived, but is no longer in a directory of recordings; delete it or move it back first")]
    MovedOut,
    #[error("there is no such recording; `holdfast classes` shows the directories of the class recordings")]
    NoSuchRecording,
    #[error("several recordings have had this name: {0}; select one with --id, or add --all")]
    Ambiguous(String),
    #[error(
        "it has a copy in the earlier archive {0}, which cannot be reached; make that available, or add \
         --forget-unreachable to leave the copy there"
    )]
    EarlierArchive(String),
    #[error("the object {0} has unknown content; inspect it, and delete it from the archive if it is this recording")]
    UnknownContent(String),
}
