//! The profiles of `holdfast init`: ready-made units for a PBX, and the files that they need. Their sources are in
//! deploy/profiles.

use std::net::IpAddr;
use std::path::{Path, PathBuf};

use clap::ValueEnum;
use holdfast_config::{ClassRule, Mount};
use holdfast_proto::control::SharedFile;

use crate::error::{Error, Result};

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Profile {
    /// PortSIP PBX in Docker
    Portsip,
    /// Kamailio, rtpengine, Redis and PostgreSQL from the distribution's packages
    Kamailio,
    /// Asterisk and MariaDB from the distribution's packages
    Asterisk,
}

/// A file in the profile's subdirectory of each node's configuration directory.
pub(super) struct File {
    pub(super) name: &'static str,
    pub(super) mode: u32,
    pub(super) template: &'static str,
}

macro_rules! kamailio_file {
    ($name:literal, $mode:literal) => {
        File {
            name: $name,
            mode: $mode,
            template: include_str!(concat!("../../../../deploy/profiles/kamailio/", $name)),
        }
    };
}

const KAMAILIO_FILES: &[File] = &[
    kamailio_file!("settings.sh", 0o644),
    kamailio_file!("kamailio.cfg", 0o644),
    kamailio_file!("kamailio.sh", 0o755),
    kamailio_file!("postgresql.sh", 0o755),
    kamailio_file!("redis.sh", 0o755),
    kamailio_file!("rtpengine.sh", 0o755),
    kamailio_file!("add-subscribers.sh", 0o755),
];

impl Profile {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Portsip => "portsip",
            Self::Kamailio => "kamailio",
            Self::Asterisk => "asterisk",
        }
    }

    /// Returns true if the PBX cannot start with empty data, so that only `holdfast migrate` adds its units.
    pub(crate) fn needs_migration(self) -> bool {
        self == Self::Asterisk
    }

    /// Returns true if the PBX never reopens a recording that a failover has interrupted.
    pub(crate) fn repairs_recordings(self) -> bool {
        self == Self::Asterisk
    }

    /// The template of the `[[unit]]` tables.
    pub(crate) fn units(self) -> &'static str {
        match self {
            Self::Portsip => include_str!("../../../../deploy/profiles/portsip/units.toml"),
            Self::Kamailio => include_str!("../../../../deploy/profiles/kamailio/units.toml"),
            Self::Asterisk => include_str!("../../../../deploy/profiles/asterisk/units.toml"),
        }
    }

    pub(super) fn files(self) -> &'static [File] {
        match self {
            Self::Portsip | Self::Asterisk => &[],
            Self::Kamailio => KAMAILIO_FILES,
        }
    }

    /// Returns `files` with their placeholders filled, and with paths relative to the configuration's directory.
    pub(crate) fn shared_files(self, placeholders: &Placeholders<'_>) -> Vec<SharedFile> {
        let fill = |file: &File| SharedFile {
            path: format!("{}/{}", self.name(), file.name),
            mode: file.mode,
            contents: placeholders.fill(file.template).into(),
        };
        self.files().iter().map(fill).collect()
    }

    /// The mount path when `--mount` is not given.
    pub(super) fn mount(self) -> PathBuf {
        match self {
            Self::Portsip => Mount::default().path,
            Self::Kamailio => PathBuf::from("/var/lib/pbx"),
            Self::Asterisk => PathBuf::from("/srv/holdfast"),
        }
    }

    pub(crate) fn classes(self) -> Vec<ClassRule> {
        let rule = |path: &str, class: &str| ClassRule {
            path: path.into(),
            class: class.to_owned(),
        };
        match self {
            Self::Portsip => holdfast_config::defaults::classes(),
            Self::Kamailio => vec![
                rule("postgresql", "database"),
                rule("recordings", "recordings"),
                rule("redis", "database"),
            ],
            Self::Asterisk => vec![
                rule("var/lib/mysql", "database"),
                rule("var/log/asterisk", "logs"),
                // Call records must not be lost with the last lines of a log.
                rule("var/log/asterisk/cdr-csv", "default"),
                rule("var/log/asterisk/cdr-custom", "default"),
                rule("var/spool/asterisk/monitor", "recordings"),
            ],
        }
    }

    /// The first of the steps that `init` prints.
    pub(super) fn first_step(self) -> &'static str {
        match self {
            Self::Portsip => {
                "Each holdfast.toml ends with the units for PortSIP PBX. Prepare the machines as described in\n   \
                 /usr/share/holdfast/docs/portsip.md."
            }
            Self::Kamailio => {
                "On each machine, install the PBX with its own services masked:\n     \
                 systemctl mask kamailio rtpengine-daemon redis-server\n     \
                 apt-get install --no-install-recommends kamailio kamailio-postgres-modules rtpengine-daemon \
                 redis-server postgresql\n   \
                 Registering and calling need a subscriber's password, and calls go only to registered subscribers.\n   \
                 SIP and audio are not encrypted, and every call is recorded. To add subscribers or change the settings,\n   \
                 see /usr/share/holdfast/docs/kamailio.md."
            }
            Self::Asterisk => {
                "Install Asterisk and MariaDB on each PBX server. When the cluster runs, add them with\n   \
                 `holdfast migrate --profile asterisk`; see /usr/share/holdfast/docs/asterisk.md."
            }
        }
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
