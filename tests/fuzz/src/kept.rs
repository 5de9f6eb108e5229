//! Replays the saved fuzzing corpus in ordinary tests. Each crate with fuzz targets includes this file as a module,
//! below the one that has its `TARGETS` and `seeds`.

use super::{TARGETS, seeds};
use std::path::Path;

/// Finds the corpus from the package's directory, in which tests run. A path fixed at compile time would name the wrong
/// checkout when several share a target directory.
fn corpus() -> &'static Path {
    ["../tests/fuzz/corpus", "../../tests/fuzz/corpus"]
        .into_iter()
        .map(Path::new)
        .find(|path| path.is_dir())
        .expect("the package is one or two levels below the workspace")
}

/// The name of a fuzz target and the function that takes its input.
pub(super) type Named<'a> = (&'a str, fn(&[u8]));

/// Runs each target on its `seeds`, which are valid encodings, on an empty input, and on every file in
/// `tests/fuzz/corpus/TARGET`.
#[test]
fn every_kept_input_is_taken_or_refused() {
    let targets: &[Named<'_>] = &TARGETS;
    for (target, bytes) in &seeds() {
        let (_, take) = targets
            .iter()
            .find(|(name, _)| name == target)
            .expect("a seed's target");
        take(bytes);
    }
    for (target, take) in targets {
        take(&[]);
        let directory = corpus().join(target);
        let files = std::fs::read_dir(&directory).unwrap_or_else(|error| panic!("{}: {error}", directory.display()));
        let mut tried = 0;
        for file in files {
            let file = file.expect("a file of the corpus").path();
            let bytes = std::fs::read(&file).expect("a file of the corpus");
            // Print the path first, so that the output shows which file caused a panic.
            println!("{}", file.display());
            take(&bytes);
            tried += 1;
        }
        assert!(tried > 0, "{} is empty", directory.display());
    }
}

#[test]
#[ignore = "writes tests/fuzz/corpus: for a format that has changed"]
fn real_encodings_are_written() {
    for (number, (target, bytes)) in seeds().iter().enumerate() {
        let directory = corpus().join(target);
        std::fs::create_dir_all(&directory).expect("the corpus can be written");
        std::fs::write(directory.join(format!("real-{number:02}")), bytes).expect("the corpus can be written");
    }
}
