//! Looks up users and groups through the name service.

use std::io;

use nix::errno::Errno;
use nix::unistd::{Group, User};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Account {
    User,
    Group,
}

impl Account {
    pub fn of(is_group: bool) -> Self {
        if is_group { Self::Group } else { Self::User }
    }

    /// Returns `None` if there is no such account.
    pub fn id(self, name: &str) -> io::Result<Option<u32>> {
        if_known(match self {
            Self::User => User::from_name(name).map(|found| found.map(|it| it.uid.as_raw())),
            Self::Group => Group::from_name(name).map(|found| found.map(|it| it.gid.as_raw())),
        })
    }

    /// Returns `None` if the id has no name.
    pub fn name(self, id: u32) -> io::Result<Option<String>> {
        if_known(match self {
            Self::User => User::from_uid(id.into()).map(|found| found.map(|it| it.name)),
            Self::Group => Group::from_gid(id.into()).map(|found| found.map(|it| it.name)),
        })
    }
}

/// Returns the users who have this group in addition to their own.
pub fn members(group: u32) -> io::Result<Vec<String>> {
    Ok(if_known(Group::from_gid(group.into()))?
        .map(|found| found.mem)
        .unwrap_or_default())
}

/// Some name services report an unknown account as an error.
fn if_known<T>(lookup: nix::Result<Option<T>>) -> io::Result<Option<T>> {
    match lookup {
        Err(Errno::ENOENT) => Ok(None),
        found => Ok(found?),
    }
}
