//! Fuzz targets for the configuration and the certificates, for `tests/fuzz/`. An accepted configuration must stay the
//! same when it is written and read again. This module is compiled only for tests and fuzzing.

use crate::document::Document;
use crate::{check, render, tls_files};
use std::path::Path;

/// A fuzz target, which takes one input.
pub type Target = fn(&[u8]);

/// The fuzz targets, with their names in `tests/fuzz/`.
pub const TARGETS: [(&str, Target); 2] = [("certificate", certificate), ("configuration", configuration)];

const FILE: &str = "/etc/holdfast/holdfast.toml";

pub fn configuration(data: &[u8]) {
    let Ok(text) = std::str::from_utf8(data) else { return };
    let file = Path::new(FILE);
    match check::config(&Document::of(file, text)) {
        Ok(config) => {
            let again = check::config(&Document::of(file, &render(&config)));
            assert_eq!(again.expect("what this software writes"), config);
        }
        Err(error) => drop(error.to_string()),
    }
}

/// Fuzzes the parsing of a PEM file with certificates.
pub fn certificate(data: &[u8]) {
    drop(tls_files::ends_of(Path::new("node.pem"), data));
}

/// Returns valid inputs that seed the fuzzer, each with the name of its target.
pub fn seeds() -> Vec<(&'static str, Vec<u8>)> {
    vec![
        (
            "configuration",
            include_bytes!("../../../tests/fuzz/seeds/holdfast.toml").to_vec(),
        ),
        (
            "certificate",
            include_bytes!("../../../tests/fuzz/seeds/node.pem").to_vec(),
        ),
    ]
}

#[cfg(test)]
#[path = "../../../tests/fuzz/src/kept.rs"]
mod kept;
