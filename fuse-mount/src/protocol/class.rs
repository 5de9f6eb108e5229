//! Finds the class of a new directory, and implements the extended attributes that show a file's class, seal and
//! creation time.
//!
//! The attributes can be read by name but are never listed. Otherwise programs that copy attributes (`cp -a`,
//! `rsync -X`, `tar`) would carry them to other files, for which they are wrong.

use crate::backend::Backend;
use crate::options::ClassRule;
use bytes::Bytes;
use holdfast_replicator::write::request::Failure;
use holdfast_storage::meta::class::Class;
use holdfast_storage::meta::record::Inode;
use holdfast_storage::plan::op::{Op, Refusal};
use holdfast_storage::types::Ino;

pub(crate) fn of_new(
    backend: &impl Backend,
    rules: &[ClassRule],
    parent: Ino,
    name: &[u8],
) -> Result<Option<Class>, Failure> {
    for rule in rules {
        if let Some((last, above)) = rule.path.split_last()
            && last == name
            && resolve(backend, above)? == Some(parent)
        {
            return Ok(Some(rule.class));
        }
    }
    Ok(None)
}

pub(crate) fn resolve(backend: &dyn Backend, path: &[Bytes]) -> Result<Option<Ino>, Failure> {
    let mut at = Ino::ROOT;
    for name in path {
        at = match backend.lookup(at, name) {
            Ok((ino, _)) => ino,
            Err(Failure::Refused(Refusal::NotFound | Refusal::NotDirectory)) => return Ok(None),
            Err(failure) => return Err(failure),
        };
    }
    Ok(Some(at))
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Attribute {
    Class,
    Seal,
    Birth,
}

impl Attribute {
    pub(crate) fn named(name: &[u8]) -> Option<Self> {
        match name {
            b"holdfast.class" => Some(Self::Class),
            b"holdfast.seal" => Some(Self::Seal),
            b"holdfast.birth" => Some(Self::Birth),
            _ => None,
        }
    }

    pub(crate) fn value(self, inode: &Inode) -> Result<String, Failure> {
        match (self, &inode.seal) {
            (Self::Class, _) => Ok(inode.class.name().to_owned()),
            (Self::Birth, _) => Ok(format!("{}{:09}", inode.btime.secs, inode.btime.nanos)),
            (Self::Seal, Some(seal)) => Ok(seal.iter().map(|byte| format!("{byte:02x}")).collect()),
            (Self::Seal, None) => Err(Refusal::NoAttribute.into()),
        }
    }

    /// Returns the operation that sets the attribute. `None` removes it, so that the file has its directory's class
    /// again.
    pub(crate) fn set(self, uid: u32, ino: Ino, value: Option<&[u8]>) -> Result<Op, Failure> {
        if uid != 0 || self != Self::Class {
            return Err(Refusal::NotPermitted.into());
        }
        let class = match value {
            None => None,
            Some(value) => {
                let name = std::str::from_utf8(value).map_err(|_| Refusal::Invalid)?;
                Some(Class::named(name).ok_or(Refusal::Invalid)?)
            }
        };
        Ok(Op::SetClass { ino, class })
    }
}
