//! The fuzz target for the parser of the kernel's mount table, whose contents other programs control. `tests/fuzz/`
//! runs it. This module is compiled only for tests and fuzzing.

/// A fuzz target: a function that processes one input.
pub type Target = fn(&[u8]);

/// The fuzz targets, under the names that they have in `tests/fuzz/`.
pub const TARGETS: [(&str, Target); 1] = [("mounts", mounts)];

pub fn mounts(data: &[u8]) {
    for mount in holdfast_system::mounts::parse(data) {
        assert!(mount.root.as_os_str().len() + mount.point.as_os_str().len() <= data.len());
    }
}

/// Returns valid inputs that seed the fuzzer, each with the name of its target.
pub fn seeds() -> Vec<(&'static str, Vec<u8>)> {
    let table = "23 28 0:21 / /sys rw,nosuid shared:7 - sysfs sysfs rw\n\
                 412 29 0:58 / /srv/my\\040data rw,nosuid shared:216 master:3 - fuse.holdfast holdfast rw,user_id=0\n";
    vec![("mounts", table.into())]
}

#[cfg(test)]
#[path = "../../tests/fuzz/src/kept.rs"]
mod kept;
