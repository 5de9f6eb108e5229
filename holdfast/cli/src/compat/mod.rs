//! Keeps the released paths, names and signatures working. New code must not use this module.

pub mod bar;
