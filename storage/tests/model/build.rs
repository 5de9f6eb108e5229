//! Builds the operations that many tests need, without their rarely used options.

use bytes::Bytes;
use holdfast_storage::plan::op::{Caller, Fallocate, Op, SetAttr};
use holdfast_storage::types::Ino;

pub const SUPERUSER: Caller = Caller {
    uid: 0,
    gid: 0,
    umask: 0,
};

pub fn create(parent: Ino, name: &'static str, mode: u32, caller: Caller) -> Op {
    Op::Create {
        parent,
        name: name.into(),
        mode,
        rdev: 0,
        target: Bytes::new(),
        class: None,
        caller,
    }
}

pub fn write(ino: Ino, offset: u64, data: Vec<u8>) -> Op {
    Op::Write {
        ino,
        offset,
        data: data.into(),
        clear_setid: false,
    }
}

pub fn truncate(ino: Ino, size: u64) -> Op {
    let set = SetAttr {
        size: Some(size),
        ..SetAttr::default()
    };
    Op::SetAttr { ino, set }
}

pub fn punch(ino: Ino, offset: u64, len: u64) -> Op {
    Op::Fallocate {
        ino,
        offset,
        len,
        how: Fallocate::Punch,
        clear_setid: false,
    }
}
