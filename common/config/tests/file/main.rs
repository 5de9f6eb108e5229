//! The configuration file, from the outside: what is accepted, what is refused and how.

mod bad_input;
mod documented;
mod findings;
mod floors;
mod folder;
mod monitoring;
mod recordings;
mod rendered;
mod secrets;
mod sharing;
