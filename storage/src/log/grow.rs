//! Enlarges a log by adding segments of the same size.

use super::create::{describe, zero_segment, zeros};
use super::format::{Geometry, Hash};
use super::segments::{DESCRIPTION, free_path, list, sync_directory};
use crate::disk::Disk;
use crate::error::LogError;

/// The suffix on a new segment's name until `log/format` counts that segment.
const NEW: &str = ".new";
const NEW_FREE: &str = ".free.new";
/// The log grows to at most this many segments, because each segment needs an open file.
const SEGMENTS_MAX: u64 = 1024;

/// The number of segments that one step adds. Completed steps survive an interrupted start, so the next start continues
/// from there.
const AT_ONCE: u32 = 4;

/// Returns the geometry after the next step towards `total_bytes`, or `None` if the log needs no more steps.
pub(super) fn next_step(geometry: Geometry, total_bytes: u64) -> Option<Geometry> {
    let wanted = (total_bytes / geometry.segment_bytes).min(SEGMENTS_MAX);
    let wanted = u32::try_from(wanted).expect("no more than the most");
    let segments = wanted.min(geometry.segments.saturating_add(AT_ONCE));
    (segments > geometry.segments).then_some(Geometry { segments, ..geometry })
}

/// Adds segments and returns their paths. A crash before `log/format` is updated leaves the smaller log, and `finish`
/// removes the new files. If the crash follows that update, `finish` gives them their final names.
pub(super) fn grow<D: Disk>(disk: &D, log_id: Hash, from: Geometry, to: Geometry) -> Result<Vec<String>, LogError> {
    let made = make(disk, from, to).inspect_err(|_| {
        // The usual cause is a full disk. Free the space now; if that fails, the next start frees it.
        let _ = remove_new(disk);
    })?;
    describe(disk, to, log_id).map_err(LogError::io("writing", DESCRIPTION))?;
    name(disk, made)
}

/// Creates the new segments, zeroed and synced, under temporary names that the log ignores.
fn make<D: Disk>(disk: &D, from: Geometry, to: Geometry) -> Result<Vec<String>, LogError> {
    let names = list(disk)?;
    let zeros = zeros(to);
    let free_paths = (0..).map(free_path).filter(|path| !names.contains(path));
    let mut made = Vec::new();
    for path in free_paths.take((to.segments - from.segments) as usize) {
        let path = format!("{path}{NEW}");
        zero_segment(disk, &path, to.segment_bytes, &zeros).map_err(LogError::io("zeroing", path.as_str()))?;
        made.push(path);
    }
    tracing::info!(segments = to.segments, "enlarging the log: new segments zeroed");
    sync_directory(disk)?;
    Ok(made)
}

/// Cleans up after an interrupted growth. It completes the growth if `log/format` already counts the new segments, and
/// otherwise removes them.
pub(super) fn finish<D: Disk>(disk: &D, geometry: Geometry) -> Result<(), LogError> {
    let (new, others): (Vec<String>, Vec<String>) = list(disk)?.into_iter().partition(|path| path.ends_with(NEW_FREE));
    if new.is_empty() {
        return Ok(());
    }
    let is_segment = |path: &&String| path.ends_with(".seg") || path.ends_with(".free");
    let missing = (geometry.segments as usize).saturating_sub(others.iter().filter(is_segment).count());
    if new.len() == missing {
        name(disk, new).map(drop)
    } else {
        remove_new(disk)
    }
}

fn name<D: Disk>(disk: &D, new: Vec<String>) -> Result<Vec<String>, LogError> {
    let mut named = Vec::new();
    for path in new {
        let free = path.strip_suffix(NEW).expect("that is how they are called").to_owned();
        disk.rename(&path, &free).map_err(LogError::io("renaming", path))?;
        named.push(free);
    }
    sync_directory(disk)?;
    Ok(named)
}

fn remove_new<D: Disk>(disk: &D) -> Result<(), LogError> {
    for path in list(disk)?.into_iter().filter(|path| path.ends_with(NEW_FREE)) {
        disk.remove(&path).map_err(LogError::io("removing", path.as_str()))?;
    }
    sync_directory(disk)
}
