//! `holdfast export`: extracts the files of a stopped node's store.

use std::path::Path;

use anyhow::bail;
use holdfast_system::escape;

use holdfast_cluster::terminal::output::{Terminal, print};

/// Extracts the files into `out` and prints a summary. It fails if anything could not be exported.
pub fn run(config: &holdfast_config::Config, out: &Path) -> anyhow::Result<()> {
    let (done, at) = crate::export::run(config, out, &Terminal)?;
    let state = if done.is_mixture {
        "which are NOT a consistent state".to_owned()
    } else {
        format!("as of log entry {at}")
    };
    print(&format!(
        "{} holds {} directories, {} other inodes and {} bytes of data, {state}\n",
        escape::path(out),
        done.directories,
        done.others,
        done.bytes
    ))?;
    if done.problems > 0 {
        let problems = holdfast_health::status::words::count(done.problems, "problem");
        bail!("the export has {problems}, listed above; another node's store may have the missing data");
    }
    Ok(())
}
