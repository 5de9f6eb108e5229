//! Converts between the FUSE protocol and the store's types. Nothing here keeps state.

pub(crate) mod attr;
pub(crate) mod class;
pub(crate) mod errno;
pub(crate) mod reply;
pub(crate) mod translate;
pub(crate) mod xattr;
