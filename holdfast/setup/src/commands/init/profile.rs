//! The value of `--profile`, and the placeholders in a profile's files. `crate::profile` reads the profiles.
//!
//! A *profile* is the set of units, scripts and settings with which Holdfast runs one kind of PBX.

use std::net::IpAddr;
use std::path::Path;

use holdfast_cluster::error::{Error, Result};

use crate::profile::Profile as Definition;

/// The name of a built-in profile, or a directory, as it was typed.
#[derive(Debug, Clone)]
pub struct Profile(String);

impl Profile {
    pub(crate) fn parse(text: &str) -> std::result::Result<Self, String> {
        let checked = Definition::load(text).and_then(|profile| profile.check_units());
        checked.map_err(|error| describe(&error))?;
        Ok(Self(text.to_owned()))
    }

    pub(crate) fn source(&self) -> &str {
        &self.0
    }

    /// Prints a note if the name is both that of a built-in profile and that of a profile in the current directory.
    pub(crate) fn note_ambiguity(&self) {
        let source = self.source();
        if holdfast_cluster::server::profiles::digest(source).is_some()
            && Path::new(source).join("profile.toml").exists()
        {
            holdfast_cluster::terminal::output::complain(&format!(
                "Using the built-in profile {source}. For the directory of that name, write --profile ./{source}"
            ));
        }
    }

    pub(crate) fn load(&self) -> Result<Definition> {
        Definition::load(&self.0).map_err(invalid)
    }
}

fn describe(error: &anyhow::Error) -> String {
    let lines: Vec<String> = format!("{error:#}")
        .lines()
        .map(holdfast_system::escape::printable)
        .collect();
    lines.join("\n")
}

#[expect(clippy::needless_pass_by_value, reason = "it is passed to `map_err`")]
pub(super) fn invalid(error: anyhow::Error) -> Error {
    Error::Plan {
        key: "--profile".into(),
        problem: describe(&error),
        right: "see docs/units.md#write-a-profile".into(),
    }
}

/// The values of the placeholders in a profile's templates.
pub(crate) struct Placeholders<'a> {
    vip: IpAddr,
    mount: &'a str,
    public_address: Option<IpAddr>,
}

impl<'a> Placeholders<'a> {
    /// Refuses a mount path that would end the TOML string that it is put into.
    pub(crate) fn new(vip: IpAddr, mount: &'a Path, public_address: Option<IpAddr>) -> Result<Self> {
        let is_plain = |path: &&str| !path.contains(|c: char| c.is_control() || "\"'\\".contains(c));
        let mount = mount.to_str().filter(is_plain).ok_or_else(|| Error::Argument {
            text: mount.display().to_string(),
            right: "with a profile or a migration, the mount path must be UTF-8 without quotes, backslashes or control characters",
        })?;
        Ok(Self {
            vip,
            mount,
            public_address,
        })
    }

    /// Replaces `{vip}`, `{mnt}` and `{public_address}`. An IPv6 VIP gets brackets where a port follows it.
    pub(crate) fn fill(&self, template: &str) -> String {
        let vip_before_port = match self.vip {
            IpAddr::V4(vip) => format!("{vip}:"),
            IpAddr::V6(vip) => format!("[{vip}]:"),
        };
        let public_address = self.public_address.map(|address| address.to_string());
        template
            .replace("{vip}:", &vip_before_port)
            .replace("{vip}", &self.vip.to_string())
            .replace("{public_address}", &public_address.unwrap_or_default())
            .replace("{mnt}", self.mount)
    }
}
