//! Generated types of everything that crosses a process or a machine, and the channel that carries them. Never logic.

pub mod route;
mod secrets;
mod unit_state;

pub use unit_state::UnitState;

// Each file `proto/NAME.proto` gives the module `NAME`.
include!(concat!(env!("OUT_DIR"), "/modules.rs"));
