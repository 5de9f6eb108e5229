//! Finds the version of the running kernel, for behavior that the FUSE protocol does not announce.

/// The major, minor and patch numbers. A number that the release string lacks is 0.
pub(crate) type Version = [u32; 3];

pub(crate) fn running() -> Version {
    version(&rustix::system::uname().release().to_string_lossy())
}

fn version(release: &str) -> Version {
    let mut numbers = release
        .split(|at: char| !at.is_ascii_digit())
        .map(|number| number.parse().unwrap_or(0));
    [(); 3].map(|()| numbers.next().unwrap_or(0))
}
