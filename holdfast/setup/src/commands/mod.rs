//! The arguments and the output of this crate's commands.

pub mod configure;
pub mod doctor;
pub mod if_active;
pub mod import;
pub mod init;
pub mod leave;
pub mod migrate;
pub mod node;
pub mod recover;
pub mod setup;
pub mod validate;
