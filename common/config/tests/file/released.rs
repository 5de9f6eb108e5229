//! The files that released programs wrote. `scripts/record-sites.sh` records them.

use std::fs;

use holdfast_config::{load_with_monitoring, settings};

#[test]
fn each_released_file_keeps_the_values_that_it_has() {
    let mut count = 0;
    for release in fs::read_dir("../../tests/fixtures/sites").unwrap() {
        for site in fs::read_dir(release.unwrap().path()).unwrap() {
            let path = site.unwrap().path().canonicalize().unwrap().join("holdfast.toml");
            let (config, monitoring) = load_with_monitoring(&path).unwrap();
            let effective = settings::of(&config, &monitoring);
            let written: toml::Table = fs::read_to_string(&path).unwrap().parse().unwrap();
            for table in ["store", "mount", "scrub", "floors", "timers", "vip"] {
                for (key, value) in written[table].as_table().unwrap() {
                    assert_eq!(effective[&format!("{table}.{key}")], value.to_string(), "{path:?}");
                }
            }
            let units = written.get("unit").map_or(0, |units| units.as_array().unwrap().len());
            assert_eq!(config.units.len(), units, "{path:?}");
            assert_eq!(config.classes.len(), written["classes"].as_table().unwrap().len());
            count += 1;
        }
    }
    assert_eq!(count, 6);
}
