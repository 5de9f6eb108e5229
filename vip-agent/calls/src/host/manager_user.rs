//! This program's user in the settings of Asterisk's manager interface.

use std::io::{Read as _, Write as _};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use holdfast_system::safe_path::{RootedPath, resolve, unless_missing};
use holdfast_system::{Limit, Program, escape};
use rustix::fs::{OFlags, RenameFlags};

pub(super) const USER: &str = "holdfast";
const MAIN: &str = "manager.conf";
/// FreePBX rewrites the main file, and leaves this one to the site.
const CUSTOM: &str = "manager_custom.conf";
const OWN: &str = "manager.d/holdfast.conf";
const FILE_BYTES_MAX: u64 = 1 << 20;
/// The beginnings of the events that the keeper reads.
const EVENTS: [&str; 13] = [
    "AGIExec",
    "BridgeEnter",
    "BridgeLeave",
    "DialBegin",
    "FullyBooted",
    "Hangup",
    "MixMonitor",
    "MonitorStart",
    "Newchannel",
    "Newstate",
    "OriginateResponse",
    "QueueCaller",
    "Rename",
];

fn open(settings: &Path) -> Result<RootedPath> {
    let opened = resolve(settings).and_then(|real| RootedPath::open_root(&real));
    opened.with_context(|| format!("{} cannot be opened", escape::path(settings)))
}

/// Returns an empty text if the file does not exist.
fn read(path: &RootedPath) -> Result<String> {
    let mut bytes = Vec::new();
    let read = path
        .open_file(OFlags::RDONLY)
        .and_then(|file| file.take(FILE_BYTES_MAX).read_to_end(&mut bytes));
    unless_missing(read).with_context(|| format!("{} cannot be read", escape::path(path.path())))?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

fn lines(text: &str) -> impl Iterator<Item = &str> {
    text.lines().map(|line| {
        line.split(';')
            .next()
            .unwrap_or_default()
            .trim()
            .trim_start_matches('\u{feff}')
    })
}

fn value<'a>(text: &'a str, section: &str, key: &str) -> Option<&'a str> {
    let heading = format!("[{section}]");
    let body = lines(text)
        .skip_while(|line| !line.to_lowercase().starts_with(&heading))
        .skip(1);
    let pairs = body
        .take_while(|line| !line.starts_with('['))
        .filter_map(|line| line.split_once('='));
    let last = pairs.filter(|(name, _)| name.trim().eq_ignore_ascii_case(key)).last();
    last.map(|(_, value)| value.trim_start_matches('>').trim())
}

fn includes(text: &str, name: &str) -> bool {
    lines(text).any(|line| line.starts_with('#') && line.contains(name))
}

/// Returns where Asterisk listens for the manager interface.
pub(super) fn address(settings: &Path) -> Result<SocketAddr> {
    let path = open(settings)?.join(MAIN);
    let text = read(&path)?;
    let general = |key| value(&text, "general", key).unwrap_or_default();
    ensure!(
        ["yes", "true", "y", "t", "1", "on"].contains(&&*general("enabled").to_lowercase()),
        "Asterisk's manager interface is off. Set `enabled = yes` and `bindaddr = 127.0.0.1` under [general] in {}, \
         and run `asterisk -rx 'manager reload'`",
        escape::path(path.path())
    );
    let bound = general("bindaddr")
        .parse()
        .ok()
        .filter(|address: &IpAddr| !address.is_unspecified());
    Ok((
        bound.unwrap_or(Ipv4Addr::LOCALHOST.into()),
        general("port").parse().unwrap_or(5038),
    )
        .into())
}

pub(super) fn exists(settings: &Path) -> Result<bool> {
    Ok(unless_missing(open(settings)?.join(OWN).metadata())?.is_some())
}

/// Adds the user unless it exists, and returns its password.
pub(super) fn ensure(settings: &Path, address: SocketAddr) -> Result<String> {
    let directory = open(settings)?;
    let own = directory.join(OWN);
    let present = read(&own)?;
    let secret =
        value(&present, USER, "secret").map_or_else(|| format!("{:032x}", rand::random::<u128>()), str::to_owned);
    let filters = EVENTS.map(|event| format!("eventfilter = Event: {event}\n")).concat();
    let text = format!(
        "; holdfast-calls writes this file. `holdfast config keep-calls off` deletes it.\n[{USER}]\nsecret = {secret}\n\
         deny = 0.0.0.0/0\ndeny = ::/0\npermit = {}\nread = system,call,agent,agi,dialplan\n\
         write = system,call,originate,reporting\nwritetimeout = 30000\n{filters}eventfilter = Application: MixMonitor\n",
        address.ip()
    );
    let has_changed = text != present;
    if has_changed {
        // Whoever can read the main file must be able to read this one, and nobody else.
        let main = directory.join(MAIN).metadata()?;
        let parent = own.parent().expect("it is in a directory");
        if parent.create_directory()? {
            parent.set_directory_access((main.uid(), main.gid()), 0o750)?;
        }
        let new = own.with_suffix(".new");
        unless_missing(new.remove_file())?;
        new.create_new()?.write_all(text.as_bytes())?;
        let owner = directory.metadata()?;
        let (uid, gid) = if main.uid() == 0 && main.gid() == 0 {
            (owner.uid(), owner.gid())
        } else {
            (main.uid(), main.gid())
        };
        new.node()?.set_owner(uid, gid)?;
        new.node()?.set_mode(0o640)?;
        new.rename(&own, RenameFlags::empty())?;
    }
    let main = read(&directory.join(MAIN))?;
    let including = directory.join(if includes(&main, CUSTOM) { CUSTOM } else { MAIN });
    let is_included = includes(&main, "manager.d/*") || includes(&read(&including)?, OWN);
    if !is_included {
        write!(
            including.open_file(OFlags::WRONLY | OFlags::APPEND)?,
            "\n#tryinclude {OWN}\n"
        )?;
    }
    if has_changed || !is_included {
        reload(settings);
    }
    Ok(secret)
}

/// An Asterisk that does not run reads the settings when it starts.
pub(super) fn reload(settings: &Path) {
    for command in ["core waitfullybooted", "manager reload"] {
        let mut console = Program::new("/usr/sbin/rasterisk", Limit::Total(Duration::from_secs(2)));
        if console
            .arg("-C")
            .arg(settings.join("asterisk.conf"))
            .args(["-rx", command])
            .output()
            .is_err()
        {
            return;
        }
    }
}

pub(super) fn remove(settings: &Path) -> Result<()> {
    unless_missing(open(settings)?.join(OWN).remove_file()).context("deleting the manager's user")?;
    reload(settings);
    Ok(())
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "the files are in a temporary directory")]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn the_user_is_included_once_where_an_update_leaves_it() {
        let on = "\u{feff}[General]\r\nenabled => Yes ; on\r\nport=5039\r\nbindaddr = 0.0.0.0\r\n[other]\r\nport=1\r\n";
        for (include, changed) in [
            ("#include \"manager.d/*.conf\"", None),
            ("#include manager_custom.conf", Some(CUSTOM)),
            (";#include manager_custom.conf", Some(MAIN)),
        ] {
            let top = tempfile::tempdir().unwrap();
            fs::write(top.path().join(MAIN), format!("{on}{include}")).unwrap();
            fs::write(top.path().join(CUSTOM), "").unwrap();
            let address = address(top.path()).unwrap();
            assert_eq!(address.to_string(), "127.0.0.1:5039");
            assert_eq!(
                ensure(top.path(), address).unwrap(),
                ensure(top.path(), address).unwrap()
            );
            for name in [MAIN, CUSTOM] {
                let text = fs::read_to_string(top.path().join(name)).unwrap();
                assert_eq!(
                    text.matches("\n#tryinclude").count(),
                    usize::from(changed == Some(name))
                );
            }
            fs::write(top.path().join(MAIN), "[general]\n;enabled = yes\n").unwrap();
            assert!(super::address(top.path()).is_err());
        }
    }
}
