//! Describes what this server has at a path. Only links that root controls are followed on the way there.

use std::collections::HashMap;
use std::fs::Metadata;
use std::io::{self, ErrorKind, Read as _};
use std::net::IpAddr;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use holdfast_cluster::server::file_copy::ACL;
use holdfast_proto::software::{AclEntry, FileState, UsedCopy};
use holdfast_system::accounts::{self, Account};
use holdfast_system::directories::is_in_system;
use holdfast_system::packages::Packages;
use holdfast_system::safe_path::RootedPath;

/// A larger file is compared only by its size, and is not copied.
pub(super) const FILE_BYTES_MAX: u64 = 32 << 20;
/// A larger file is not searched for the server's name and address.
const TEXT_BYTES_MAX: usize = 1 << 20;
/// The kernel's ACL is this version, followed by a tag, permissions and an id for each entry.
const ACL_VERSION: u32 = 2;
const ACL_USER: u32 = 2;
const ACL_GROUP: u32 = 8;

/// The words by which a file can refer to this server or to another node.
#[derive(Default)]
pub(super) struct Identity {
    pub(super) host_name: String,
    pub(super) address: Option<IpAddr>,
    pub(super) other_addresses: Vec<IpAddr>,
}

/// What changes whenever an inode does.
pub(super) type Stamp = (u64, u64, i64, i64);

pub(super) fn stamp(found: &Metadata) -> Stamp {
    (found.ino(), found.size(), found.ctime(), found.ctime_nsec())
}

#[derive(Default)]
pub(super) struct Disk {
    pub(super) packages: Packages,
    pub(super) identity: Identity,
    known: HashMap<PathBuf, (Stamp, FileState)>,
    /// The stamps of the files of accounts that `known` depends on.
    accounts: [Option<Stamp>; 2],
}

/// Returns `None` if nothing that counts has the path. A link of another user on the way gives `InvalidInput`.
fn unless_absent<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result.as_ref().map_err(io::Error::kind) {
        Err(ErrorKind::NotFound | ErrorKind::NotADirectory | ErrorKind::InvalidInput) => Ok(None),
        _ => result.map(Some),
    }
}

fn name_of(account: Account, id: u32) -> io::Result<String> {
    Ok(account.name(id)?.unwrap_or_else(|| format!("#{id}")))
}

/// Returns this server's id for an account of another server. An id without a name must have none here either.
pub(super) fn id_of(account: Account, name: &str) -> io::Result<u32> {
    let id = match name.strip_prefix('#').and_then(|number| number.parse().ok()) {
        Some(id) => account.name(id)?.is_none().then_some(id),
        None => account.id(name)?,
    };
    let kind = if account == Account::User { "user" } else { "group" };
    id.ok_or_else(|| io::Error::other(format!("its {kind} {name} does not exist here")))
}

fn account_of(tag: u32) -> Option<Account> {
    [ACL_USER, ACL_GROUP]
        .contains(&tag)
        .then(|| Account::of(tag == ACL_GROUP))
}

fn decode_acl(bytes: &[u8]) -> io::Result<Vec<AclEntry>> {
    let decode = |&[tag, _, permissions, _, a, b, c, d]: &[u8; 8]| {
        let name = account_of(tag.into()).map(|account| name_of(account, u32::from_le_bytes([a, b, c, d])));
        Ok(AclEntry {
            tag: tag.into(),
            permissions: permissions.into(),
            account: name.transpose()?.unwrap_or_default(),
        })
    };
    bytes
        .get(4..)
        .unwrap_or_default()
        .as_chunks()
        .0
        .iter()
        .map(decode)
        .collect()
}

pub(super) fn encode_acl(entries: &[AclEntry]) -> io::Result<Vec<u8>> {
    let mut bytes = ACL_VERSION.to_le_bytes().to_vec();
    for entry in entries {
        let id = account_of(entry.tag).map(|account| id_of(account, &entry.account));
        bytes.extend((entry.tag | entry.permissions << 16).to_le_bytes());
        bytes.extend(id.transpose()?.unwrap_or(u32::MAX).to_le_bytes());
    }
    Ok(bytes)
}

impl Identity {
    /// Sets `neutral_digest` and `has_own_address`.
    fn examine(&self, contents: &[u8], state: &mut FileState) {
        if contents.len() > TEXT_BYTES_MAX || contents.contains(&0) {
            return;
        }
        let mut hasher = blake3::Hasher::new();
        let mut names_server = false;
        let mut names_other_node = false;
        let is_in_word = |character: char| character.is_ascii_alphanumeric() || "-.:_".contains(character);
        for piece in String::from_utf8_lossy(contents).split_inclusive(|character| !is_in_word(character)) {
            let word = piece.trim_end_matches(|character| !is_in_word(character));
            // A scheme may precede an IPv4 address, and a port may follow it.
            let mut candidates = [word].into_iter().chain(word.split(':'));
            let address = candidates.find_map(|text| Some((text, text.parse::<IpAddr>().ok()?)));
            names_other_node |= address.is_some_and(|(_, address)| self.other_addresses.contains(&address));
            let own_address = address.filter(|(_, address)| Some(*address) == self.address);
            state.has_own_address |= own_address.is_some();
            let own_name = word
                .split(['.', ':'])
                .find(|label| !label.is_empty() && *label == self.host_name);
            match own_address.map(|(text, _)| text).or(own_name) {
                Some(own) => {
                    names_server = true;
                    hasher.update(piece.replacen(own, "\0", 1).as_bytes())
                }
                None => hasher.update(piece.as_bytes()),
            };
        }
        state.has_own_address &= !names_other_node;
        if names_server {
            state.neutral_digest = hasher.finalize().as_bytes().to_vec();
        }
    }
}

impl Disk {
    /// Reads the packages again if they have changed, and forgets the paths that are no longer needed.
    pub(super) fn refresh(&mut self, is_needed: impl Fn(&Path) -> bool) -> io::Result<()> {
        if self.packages.is_outdated() {
            self.packages = Packages::read(Path::new("/"))?;
            self.known.clear();
        }
        let accounts = ["/etc/passwd", "/etc/group"].map(|file| Some(stamp(&std::fs::metadata(file).ok()?)));
        let has_same_accounts = std::mem::replace(&mut self.accounts, accounts) == accounts;
        self.known.retain(|path, _| has_same_accounts && is_needed(path));
        Ok(())
    }

    /// Returns the state of a file, directory or link. It is read again only if its inode has changed.
    pub(super) fn state(&mut self, path: &Path) -> io::Result<Option<FileState>> {
        let Some(found) = unless_absent(path.symlink_metadata())? else {
            return Ok(None);
        };
        if let Some((_, state)) = self.known.get(path).filter(|(known, _)| *known == stamp(&found)) {
            return Ok(Some(state.clone()));
        }
        let state = self.read(path)?.state;
        if let Some(state) = &state {
            self.known.insert(path.to_owned(), (stamp(&found), state.clone()));
        }
        Ok(state)
    }

    /// Returns the state and the contents. Both come from one inode, so nobody can combine the owner of one file with
    /// the contents of another.
    pub(super) fn read(&self, path: &Path) -> io::Result<UsedCopy> {
        let Some(node) = unless_absent(RootedPath::entry(path).and_then(|entry| entry.node()))? else {
            return Ok(UsedCopy::default());
        };
        let found = node.metadata()?;
        if !(found.is_file() || found.is_dir() || found.is_symlink()) {
            return Ok(UsedCopy::default());
        }
        let package = self.packages.owner(path).cloned();
        let is_configuration = self.packages.is_configuration(path);
        // Nobody is meant to edit the other files of a package, and reading its programs would take long.
        let is_program = package.is_some() && !is_configuration && is_in_system(path);
        // dpkg gives its files a time in whole seconds, so only the others can have been edited.
        let is_edited =
            is_program && found.is_file() && found.mtime_nsec() != 0 && found.size() <= TEXT_BYTES_MAX as u64 && {
                let mut contents = Vec::new();
                node.open()?.take(FILE_BYTES_MAX).read_to_end(&mut contents)?;
                self.packages.is_edited_program(path, &contents)?
            };
        let is_program = is_program && !is_edited;
        let is_packaged = package.is_some();
        let package = package.unwrap_or_default();
        let mut state = FileState {
            mode: found.mode(),
            user: name_of(Account::User, found.uid())?,
            group: name_of(Account::Group, found.gid())?,
            // A file system without ACLs, and a link, refuse the question.
            acl: decode_acl(&node.attribute(ACL).ok().flatten().unwrap_or_default())?,
            package: package.name,
            version: package.version,
            is_as_packaged: is_packaged && !is_configuration && !is_edited,
            ..FileState::default()
        };
        if found.mode() >> 3 & !found.mode() & 0o7 != 0 {
            state.members = accounts::members(found.gid())?;
        }
        let mut contents = Vec::new();
        if found.is_symlink() {
            contents = node.read_link()?;
            state.digest = blake3::hash(&contents).as_bytes().to_vec();
        } else if found.is_file() && !is_program && found.size() > FILE_BYTES_MAX {
            state.size = found.size();
            state.digest = found.size().to_le_bytes().to_vec();
        } else if found.is_file() && !is_program {
            node.open()?.take(FILE_BYTES_MAX).read_to_end(&mut contents)?;
            state.size = contents.len() as u64;
            state.digest = blake3::hash(&contents).as_bytes().to_vec();
            state.is_as_packaged |= self.packages.is_unedited(path, &contents);
            self.identity.examine(&contents, &mut state);
        }
        Ok(UsedCopy {
            state: Some(state),
            contents,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn examine(node: u8, text: &str) -> FileState {
        let identity = Identity {
            host_name: format!("pbx{node}"),
            address: Some([10, 0, 0, node].into()),
            other_addresses: vec![[10, 0, 0, 3 - node].into()],
        };
        let mut state = FileState::default();
        identity.examine(text.as_bytes(), &mut state);
        state
    }

    #[test]
    fn a_servers_own_name_and_address_make_no_difference() {
        let text = |node: u8, port: u16| format!("bind=udp:10.0.0.{node}:{port}\nmyhostname = pbx{node}.example\n");
        let first = examine(1, &text(1, 5060));
        assert!(first.has_own_address && !first.neutral_digest.is_empty());
        assert_eq!(first.neutral_digest, examine(2, &text(2, 5060)).neutral_digest);
        assert_ne!(first.neutral_digest, examine(2, &text(2, 5061)).neutral_digest);
        assert!(!examine(1, "allow 10.0.0.1 10.0.0.2").has_own_address);
        assert_eq!(examine(1, "10.0.0.11 pbx11"), FileState::default());
    }
}
