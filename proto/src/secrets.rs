//! The messages that hold a private key or a whole configuration file print only their names.

use std::fmt;

use crate::configure::{ApplyRequest, PrepareRequest};
use crate::control::{Configuration, JoinToken, SharedFile};
use crate::joining::{Credentials, RedeemRequest};
use crate::setup::{BackupSettings, EnrolRequest, MigrateRequest};
use crate::software::{Entry, UsedCopy};

macro_rules! opaque_debug {
    ($($message:ident),*) => {$(
        impl fmt::Debug for $message {
            fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
                out.debug_struct(stringify!($message)).finish_non_exhaustive()
            }
        }
    )*};
}

opaque_debug!(
    ApplyRequest,
    BackupSettings,
    Configuration,
    Credentials,
    EnrolRequest,
    Entry,
    JoinToken,
    MigrateRequest,
    PrepareRequest,
    RedeemRequest,
    SharedFile,
    UsedCopy
);
