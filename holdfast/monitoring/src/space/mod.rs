//! Turns measurements of the store's volume into the problems `space-low` and `space-below-floor`. It does no I/O.
//!
//! The *reserve* is the free space that the store keeps for crash recovery. A *floor* is an amount of free space above
//! the reserve. Below the highest floor snapshots end, and below the other two, logs and then new recordings get
//! ENOSPC.

mod forecast;

use holdfast_health::catalog::{Kind, Problem};
use holdfast_health::status::words;
use holdfast_replicator::write::space::{Floors, Growth, Shortage};
use holdfast_storage::disk::Space;

use self::forecast::{Forecast, Sample};

/// A floor is reported for this long after it was last reached, because the free space tends to hover around it.
const FLOOR_LINGER_MS: u64 = 30_000;
const MONTH_MS: u64 = 30 * 24 * 3_600_000;

/// The recent history of the volume's free bytes and inodes.
#[derive(Default)]
pub struct Watch {
    floors: Floors,
    reserve: u64,
    bytes: Forecast,
    inodes: Forecast,
    /// Which files a floor refused last, in the words of the problem, and when.
    refused: Option<(&'static str, u64)>,
}

impl Watch {
    pub fn new(floors: Floors, reserve: u64) -> Self {
        Self {
            floors,
            reserve,
            ..Self::default()
        }
    }

    /// Adds a measurement and returns the problems that apply at `at_ms`.
    pub fn observe(&mut self, at_ms: u64, space: Space, growth: &Growth, shortage: Shortage) -> Vec<Problem> {
        // Warn when less than a tenth of the volume is left, or one and a half times the highest floor if that is more.
        // The warning then comes some time before the first floor is reached.
        let floor = self.floors.fitted(space.total).snapshots_bytes;
        let percent = (floor * 150).div_ceil(space.total.max(1)).max(10);
        let sample = |room, added| Sample { at_ms, room, added };
        let bytes = sample(space.free.saturating_sub(self.reserve), growth.appended_bytes);
        let inodes = sample(space.files_above(self.reserve), growth.created_files);
        let mut problems = Vec::new();
        if self.bytes.observe(bytes, space.total / 100 * percent) {
            let what = describe(&self.bytes, bytes.room, words::bytes);
            problems.push(Problem::new(Kind::SpaceLow, what).about("bytes"));
        }
        if self.inodes.observe(inodes, space.files / 100 * percent) {
            let what = describe(&self.inodes, inodes.room, |count| words::count(count, "inode"));
            problems.push(Problem::new(Kind::SpaceLow, what).about("inodes"));
        }
        self.refused = match shortage {
            Shortage::Recordings => Some(("logs and new recordings", at_ms)),
            Shortage::Logs => Some(("logs", at_ms)),
            Shortage::Snapshots | Shortage::None => {
                self.refused.filter(|(_, last_ms)| at_ms < last_ms + FLOOR_LINGER_MS)
            }
        };
        if let Some((refused, _)) = self.refused {
            let what =
                format!("its disk, or that of both standbys, fell below the floor at which {refused} get ENOSPC");
            problems.push(Problem::new(Kind::SpaceBelowFloor, what));
        }
        problems
    }
}

/// Returns the text of a `space-low` problem. `amount` formats a number of bytes or inodes.
fn describe(forecast: &Forecast, room: u64, amount: fn(u64) -> String) -> String {
    let mut what = format!("the store's volume has {} left above its reserve", amount(room));
    match forecast.left_ms() {
        _ if room == 0 => {}
        None => what += ", and has not been filling recently",
        Some(MONTH_MS..) => what += ", enough for more than a month at the recent rate",
        Some(ms) => what += &format!(", enough for {} at the recent rate", words::duration(ms / 1000)),
    }
    let growing = forecast.growing().into_iter();
    let growing: Vec<String> = growing
        .map(|(class, added)| format!("{} (+{})", class.name(), amount(added)))
        .collect();
    if !growing.is_empty() {
        what += &format!("; growing classes: {}", words::list(&growing));
    }
    what
}

#[cfg(test)]
mod tests {
    use super::*;

    const GIB: u64 = 1 << 30;

    fn watch() -> Watch {
        Watch::new(
            Floors {
                snapshots_bytes: 8 * GIB,
                ..Floors::default()
            },
            GIB,
        )
    }

    /// Returns a volume without a limit on inodes.
    fn volume(free_gib: u64, total_gib: u64) -> Space {
        Space {
            free: free_gib * GIB,
            total: total_gib * GIB,
            free_files: u64::MAX,
            files: u64::MAX,
        }
    }

    #[test]
    fn bytes_and_inodes_warn_separately_and_before_the_first_floor() {
        let subjects = |space| {
            let problems = watch().observe(0, space, &Growth::default(), Shortage::None);
            Vec::from_iter(problems.into_iter().map(|problem| problem.subject))
        };
        assert!(subjects(volume(60, 250)).is_empty());
        assert_eq!(subjects(volume(25, 250)), ["bytes"]);
        assert_eq!(subjects(volume(12, 80)), ["bytes"]);
        let few_inodes = Space {
            free_files: 150_000,
            files: 1_000_000,
            ..volume(60, 250)
        };
        assert_eq!(subjects(few_inodes), ["inodes"]);
    }

    #[test]
    fn the_warning_gives_the_time_left_and_the_growing_classes() {
        let (mut watch, mut growth) = (watch(), Growth::default());
        growth.appended_bytes = [GIB, 0, 0, 0, 0, 0];
        watch.observe(0, volume(25, 250), &growth, Shortage::None);
        growth.appended_bytes = [GIB, 0, GIB, 2 * GIB, 0, 0];
        assert_eq!(
            watch.observe(600_000, volume(22, 250), &growth, Shortage::None)[0].summary,
            "the store's volume has 21.0 GiB left above its reserve, enough for 1 h 10 min at the recent rate; \
             growing classes: logs (+2.0 GiB) and recordings (+1.0 GiB)"
        );
    }

    #[test]
    fn a_floor_is_reported_until_the_space_has_stayed_above_it() {
        let mut watch = watch();
        let mut count = |at_ms, shortage| {
            watch
                .observe(at_ms, volume(60, 250), &Growth::default(), shortage)
                .len()
        };
        assert_eq!([count(0, Shortage::Snapshots), count(1000, Shortage::Logs)], [0, 1]);
        assert_eq!([count(30_000, Shortage::None), count(31_000, Shortage::None)], [1, 0]);
    }
}
