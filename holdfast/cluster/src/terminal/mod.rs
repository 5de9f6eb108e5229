//! The operator's terminal: output, progress, questions and signals, and the arguments that select the daemon.

pub mod background;
pub mod interruption;
pub mod output;
pub mod progress;
pub mod question;
pub mod signals;
pub mod target;
