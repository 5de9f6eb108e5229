//! The `identity` file, which names the store's format, cluster, node and id. A store of another cluster or node, or of
//! an unsupported format, is refused before anything else in it is read or written.

use crate::disk::{Disk, state_file};
use crate::error::StoreError;
use crate::types::LogIndex;
use parking_lot::Mutex;

const FILE: &str = "identity";
/// The newest lasting store format. The number covers everything in the store's directory.
pub const FORMAT: u32 = 3;
/// The format of a store while it has a kept state, which an older release would destroy without noticing. The store
/// returns to its lasting format afterwards.
const WITH_KEPT_STATE: u32 = 4;
/// The line of format 4 that holds the lasting format.
const LASTING: &str = "lasting format ";
/// The format of a store whose log has never used the log bypass. The first release reads it too.
pub(crate) const WITHOUT_BYPASS: u32 = 2;
/// The oldest format that can be opened. It must never exceed 2, the first released one
/// (docs/internals/adr/0016-versions.md).
const OLDEST: u32 = 1;
const HEAD: &str = "holdfast store, format ";

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Identity {
    pub cluster: String,
    pub node: String,
    /// The store's random id. Formatting, a resync and a forced recovery each assign a new one.
    pub store: [u8; 16],
    /// The log index at which the last resync or forced recovery ended, or 0 if there has been none. A resynced store
    /// is inconsistent until redo has applied this entry.
    pub joined: LogIndex,
}

pub fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

pub(crate) fn unhex(text: &str) -> Option<[u8; 16]> {
    let mut bytes = [0; 16];
    if text.len() != 32 {
        return None;
    }
    for (at, byte) in bytes.iter_mut().enumerate() {
        *byte = u8::from_str_radix(text.get(2 * at..2 * at + 2)?, 16).ok()?;
    }
    Some(bytes)
}

fn format_of(text: &str) -> Option<u32> {
    text.lines().next()?.strip_prefix(HEAD)?.parse().ok()
}

/// What the file says about the store's format.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Format {
    lasting: u32,
    has_kept_state: bool,
}

impl Format {
    fn of(text: &str) -> Option<Self> {
        let number = format_of(text)?;
        let has_kept_state = number == WITH_KEPT_STATE;
        let named = text.lines().find_map(|line| line.strip_prefix(LASTING)?.parse().ok());
        Some(Self {
            lasting: if has_kept_state {
                named.unwrap_or(FORMAT)
            } else {
                number
            },
            has_kept_state,
        })
    }
}

fn refusal(format: u32) -> String {
    let then = if format > FORMAT {
        "install the release of Holdfast that wrote it, or a later one"
    } else {
        "no release supports that format; see \"Resync a node\" in docs/operations.md"
    };
    format!("the store has format {format}, but this release reads formats {OLDEST} to {WITH_KEPT_STATE}; {then}")
}

impl Identity {
    #[cfg(any(test, fuzzing))]
    pub(crate) fn encode(&self, lasting: u32) -> String {
        let has_kept_state = false;
        self.encode_as(Format {
            lasting,
            has_kept_state,
        })
    }

    fn encode_as(&self, format: Format) -> String {
        let format = match format.has_kept_state {
            true => format!("{WITH_KEPT_STATE}\n{LASTING}{}", format.lasting),
            false => format.lasting.to_string(),
        };
        let joined = match self.joined {
            LogIndex::ZERO => String::new(),
            index => format!("joined {index}\n"),
        };
        let body = format!(
            "{HEAD}{format}\ncluster {}\nnode {}\nstore {}\n{joined}",
            self.cluster,
            self.node,
            hex(&self.store)
        );
        let sum = blake3::hash(body.as_bytes()).to_hex();
        format!("{body}blake3 {sum}\n")
    }

    pub(crate) fn decode(text: &str) -> Result<Self, String> {
        let (body, sum) = text.rsplit_once("blake3 ").ok_or("the file is incomplete")?;
        match format_of(body) {
            None => return Err("the file is not the identity of a Holdfast store".into()),
            Some(OLDEST..=WITH_KEPT_STATE) => {}
            Some(other) => return Err(refusal(other)),
        }
        if blake3::hash(body.as_bytes()).to_hex().as_str() != sum.trim_end() {
            return Err(
                "the file is corrupt (checksum mismatch); keep this store and see \"Resync a node\" in \
                 docs/operations.md"
                    .into(),
            );
        }
        // `str::lines` is not used, because it would strip a carriage return at the end of a line.
        let line = |name: &str| {
            body.split('\n')
                .find_map(|line| line.strip_prefix(name)?.strip_prefix(' '))
        };
        let field = |name: &str| {
            line(name)
                .map(str::to_owned)
                .ok_or_else(|| format!("the line `{name}` is missing"))
        };
        let joined = match line("joined").map(str::parse) {
            None => LogIndex::ZERO,
            Some(Ok(index)) => LogIndex(index),
            Some(Err(_)) => return Err("the line `joined` is not a number".into()),
        };
        let store = unhex(&field("store")?).ok_or("the line `store` is not 32 hexadecimal digits")?;
        Ok(Self {
            cluster: field("cluster")?,
            node: field("node")?,
            store,
            joined,
        })
    }

    /// Reads the identity. Returns `None` if the directory has never been formatted.
    pub fn read<D: Disk>(disk: &D) -> Result<Option<Self>, StoreError> {
        let Some(text) = Self::text(disk)? else { return Ok(None) };
        let refused = |why| StoreError::Identity { path: FILE.into(), why };
        Self::decode(&text).map(Some).map_err(refused)
    }

    /// Marks the store as having at least this format, before anything is written that older releases cannot read.
    pub fn upgrade_to<D: Disk>(disk: &D, format: u32) -> Result<(), StoreError> {
        Self::change_format(disk, |found| {
            if found.lasting < format {
                tracing::info!(from = found.lasting, to = format, "upgraded the store's format");
                found.lasting = format;
            }
        })
    }

    /// Returns true if the store may have a kept state, or what is left of one.
    pub(crate) fn has_kept_state<D: Disk>(disk: &D) -> Result<bool, StoreError> {
        Ok(Self::format(disk)?.is_some_and(|format| format.has_kept_state))
    }

    pub(crate) fn set_has_kept_state<D: Disk>(disk: &D, has_kept_state: bool) -> Result<(), StoreError> {
        Self::change_format(disk, |format| format.has_kept_state = has_kept_state)
    }

    fn format<D: Disk>(disk: &D) -> Result<Option<Format>, StoreError> {
        Ok(Self::text(disk)?.and_then(|text| Format::of(&text)))
    }

    fn change_format<D: Disk>(disk: &D, change: impl FnOnce(&mut Format)) -> Result<(), StoreError> {
        // The log's thread may upgrade the format while another thread drops the kept state.
        static CHANGING: Mutex<()> = Mutex::new(());
        let _turn = CHANGING.lock();
        let (Some(found), Some(identity)) = (Self::format(disk)?, Self::read(disk)?) else {
            return Ok(());
        };
        let mut format = found;
        change(&mut format);
        if format == found {
            return Ok(());
        }
        identity.write_as(disk, format)
    }

    fn text<D: Disk>(disk: &D) -> Result<Option<String>, StoreError> {
        let Some(text) = state_file::read_start(disk, FILE, 4096)? else {
            return Ok(None);
        };
        let refused = |why| StoreError::Identity { path: FILE.into(), why };
        let text = String::from_utf8(text).map_err(|_| refused("the file is corrupt (it is not text)".into()))?;
        Ok(Some(text))
    }

    /// Writes the identity, which is the last step of formatting. The file appears by a rename, so an earlier crash
    /// leaves a directory that counts as unformatted.
    ///
    /// The log is always empty when this is called, so the format without the log bypass is sufficient.
    pub(crate) fn write<D: Disk>(&self, disk: &D) -> Result<(), StoreError> {
        let format = Format {
            lasting: WITHOUT_BYPASS,
            has_kept_state: Self::has_kept_state(disk)?,
        };
        self.write_as(disk, format)
    }

    fn write_as<D: Disk>(&self, disk: &D, format: Format) -> Result<(), StoreError> {
        state_file::write_plain(disk, FILE, &self.encode_as(format))
    }

    /// Fails if the store belongs to another cluster or another node.
    pub fn must_be(&self, cluster: &str, node: &str) -> Result<(), StoreError> {
        let refused = |why| Err(StoreError::Identity { path: FILE.into(), why });
        if self.cluster != cluster {
            return refused(format!(
                "the store belongs to cluster {0}, but the configuration to {cluster}. If the configuration was \
                 generated again, restore `id = \"{0}\"` under `[cluster]`. If this is another cluster's store, \
                 correct `store.path`. Never discard the stores of all three nodes: they hold the data",
                self.cluster
            ));
        }
        if self.node != node {
            return refused(format!(
                "the store belongs to node {}, but the configuration to node {node}. Restore this machine's own \
                 configuration. A store cannot be moved from one node to another",
                self.node
            ));
        }
        Ok(())
    }
}
