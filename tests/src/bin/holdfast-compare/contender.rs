//! The three set-ups. Each has a script in `guest/`, which takes one of these steps as its first argument:
//!
//! | Step | Runs on | Does |
//! |---|---|---|
//! | `share` | n1 | Prints the keys and settings that all guests need. |
//! | `install SLOWDOWN SHARED` | each guest | Sets the guest up, with its timers lengthened by a factor. |
//! | `start` | n1 | Completes the cluster. |
//! | `is-redundant` | the serving guest | Succeeds if the other server could take over, and the third guest votes. |
//! | `forget-failures` | the serving guest | Keeps one row's failures from counting in the next. |
//! | `move GUEST` | the serving guest | Moves the PBX, and waits for that. |
//! | `write-behind` | the serving guest | Lets writes to recordings return from memory. Only Holdfast has this step. |
//! | `check-flushes` | n1 and n2 | Succeeds if DRBD flushes its data and its metadata. Only the rivals have this step. |
//! | `volume` | each guest | Prints where the file system with the PBX's data is mounted, if it is. |
//! | `describe`, `versions` | any guest | Print the cluster's state, and the programs' versions. |

use anyhow::Result;
use clap::ValueEnum;
use serde::{Deserialize, Serialize};

use crate::guests::{Guests, NAMES};

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Contender {
    /// DRBD and Pacemaker as PortSIP ships them.
    Vendor,
    /// DRBD and Pacemaker with short timers and fencing.
    Tuned,
    /// Holdfast with its defaults.
    Holdfast,
}

impl Contender {
    pub(crate) fn title(self) -> &'static str {
        match self {
            Self::Vendor => "DRBD, as shipped",
            Self::Tuned => "DRBD, tuned",
            Self::Holdfast => "Holdfast",
        }
    }

    /// Returns by how much this run lengthens the contender's timers. The vendor's are long enough as they are.
    pub(crate) fn factor(self, slowdown: u32) -> u32 {
        if self == Self::Vendor { 1 } else { slowdown }
    }

    pub(crate) fn step(self, guests: &Guests, guest: usize, step: &str) -> Result<String> {
        let script = match self {
            Self::Vendor => "drbd.sh vendor",
            Self::Tuned => "drbd.sh tuned",
            Self::Holdfast => "holdfast.sh",
        };
        guests.run(guest, &format!("/opt/compare/{script} {step}"))
    }

    pub(crate) fn set_up(self, guests: &Guests, slowdown: u32) -> Result<()> {
        let install = &format!("install {slowdown} {}", self.step(guests, 0, "share")?);
        std::thread::scope(|scope| {
            let all = [0, 1, 2].map(|guest| scope.spawn(move || self.step(guests, guest, install)));
            all.into_iter()
                .try_for_each(|it| it.join().expect("a step does not panic").map(drop))
        })?;
        self.step(guests, 0, "start").map(drop)
    }

    /// Returns the cluster's state as each guest sees it.
    pub(crate) fn describe(self, guests: &Guests) -> String {
        let of = |guest: usize| {
            let state = self.step(guests, guest, "describe");
            format!("{}: {}\n", NAMES[guest], state.unwrap_or_else(|it| format!("{it:#}")))
        };
        (0..NAMES.len()).map(of).collect()
    }
}
