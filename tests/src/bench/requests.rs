//! Counts the FUSE requests of a workload.

use std::path::Path;

use anyhow::Result;

use super::figures::Figure;

/// Returns `None` on another file system, and on a build that does not count.
fn so_far(dir: &Path) -> Option<f64> {
    let mut value = [0; 20];
    let len = rustix::fs::getxattr(dir, "holdfast.requests", &mut value[..]).ok()?;
    str::from_utf8(&value[..len]).ok()?.parse().ok()
}

/// Runs `work`, which returns its figure and its number of operations. Adds the requests for each operation.
pub(super) fn counted(dir: &Path, work: impl FnOnce() -> Result<(Figure, f64)>) -> Result<Vec<Figure>> {
    let before = so_far(dir);
    let (figure, operations) = work()?;
    let each = so_far(dir)
        .zip(before)
        .map(|(after, before)| (after - before) / operations);
    let requests = each.map(|each| Figure::less(format!("{}: requests", figure.row).leak(), "each", each));
    Ok([figure].into_iter().chain(requests).collect())
}
