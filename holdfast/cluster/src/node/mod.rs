//! The parts of the daemon that the services of all features share. Only `holdfast serve` runs this code.

pub mod background;
pub mod cadence;
pub mod integrity;
pub mod invitation;
pub mod live;
pub mod local;
pub mod orders;
pub mod peers;
pub mod restore;
pub mod sync;
pub(crate) mod timeline;
