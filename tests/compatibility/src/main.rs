//! Cargo requires a target in each package. This package exists only for its dependencies; see its manifest.

fn main() {}
