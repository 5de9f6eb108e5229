//! The formats that the program reads and writes. Nothing here has state or does I/O.

pub(crate) mod ami;
pub(crate) mod sdp;
pub(crate) mod sip;
pub(crate) mod udp;
