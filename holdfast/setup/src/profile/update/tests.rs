use std::path::Path;

use super::*;
use crate::profile::{Profile, units};

const HEAD: &str = r#"version = 1
node = "n1"
[cluster]
name = "pbx"
id = "0123"
nodes = [{ name = "n1", address = "10.0.0.1" }, { name = "n2", address = "10.0.0.2" }, { name = "n3", address = "10.0.0.3" }]
[tls]
ca = "ca.pem"
cert = "node.pem"
key = "node.key"
[vip]
address = "10.0.0.9/24"
[mount]
path = "/srv/holdfast"
"#;

fn record(units: &str, script: &str) -> Record {
    Record {
        units: units.to_owned(),
        files: [("pbx/run".to_owned(), script.to_owned())].into(),
        ..Record::default()
    }
}

fn site(units: &str, script: &str, record: Option<Record>) -> Site {
    Site {
        config: format!("# Ours.\nversion = 1\n\n{units}\n[web]\nlisten = 'here'\n"),
        files: [("pbx/run".to_owned(), script.to_owned())].into(),
        record,
    }
}

/// Takes the profile's side unless the site's has the word `own`. Returns the subjects of the questions too.
fn update(site: &Site, profile: &Record) -> (Update, Vec<String>) {
    let mut asked = Vec::new();
    let update = plan(site, profile, &mut |difference| {
        asked.push(difference.subject.clone());
        let is_own = |line: &String| line.starts_with('-') && line.contains("own");
        Ok(!difference.lines.iter().any(is_own))
    });
    (update.unwrap(), asked)
}

fn units_of(update: &Update) -> toml::Value {
    update.config.parse::<toml::Table>().unwrap()["unit"].clone()
}

const OLD: &str = "[[unit]]\nname = 'pbx'\na = 1\nb = 1\nc = 1\ngone = 1\ncompare = ['/old', '/dropped']\n\
                   [[unit]]\nname = 'web'\n";
const EDITED: &str = "[[unit]]\nname = 'pbx'\na = 1\nb = 'own'\nc = 'own'\ngone = 1\ncompare = ['/old', '/found']\n";
const NEW: &str = "[[unit]]\nname = 'db'\nbinds = ['/db']\n\
                   [[unit]]\nname = 'pbx'\n# Why.\na = 2\nb = 1\nc = 2\ncompare = ['/new', '/dropped']\n\
                   [[unit]]\nname = 'web'\n";

#[test]
fn with_a_record_only_what_both_have_changed_needs_a_decision() {
    let site = site(EDITED, "own\n2\n3\n4\n5\n6\n", Some(record(OLD, "1\n2\n3\n4\n5\n6\n")));
    let profile = record(NEW, "1\n2\n3\n4\n5\nnew\n");
    let (first, asked) = update(&site, &profile);
    assert_eq!(asked, ["unit pbx, c"]);
    let expected = "unit = [{name = 'db'}, {name = 'pbx', a = 2, b = 'own', c = 'own', compare = ['/found', '/new']}]";
    assert_eq!(units_of(&first), expected.parse::<toml::Table>().unwrap()["unit"]);
    for kept in ["# Ours.", "# Why.", "listen = 'here'"] {
        assert!(first.config.contains(kept), "{}", first.config);
    }
    assert_eq!(first.files["pbx/run"], "own\n2\n3\n4\n5\nnew\n");
    assert_eq!(first.binds, [Path::new("/db")]);

    // A decision is not asked for again.
    let updated = Site {
        config: first.config.clone(),
        files: first.files,
        record: Some(profile.clone()),
    };
    let (second, asked) = update(&updated, &profile);
    assert!(asked.is_empty() && second.taken.is_empty() && second.files.is_empty());
    assert_eq!(second.config, first.config);
}

#[test]
fn the_sites_comments_stay_and_those_of_the_profile_follow_it() {
    let unit = |rest: &str| format!("[[unit]]\nname = 'pbx'\n{rest}");
    let old = unit("# Old a.\na = 1\n# Old b.\nb = 1\nnon_critical = ['x']\ncompare = ['/old']\n");
    let new = unit("# New a.\na = 2\n# New b.\nb = 2\ncritical_services = ['y']\ncompare = ['/new']\n");
    let edited = unit(
        "# Ticket 1.\na = 1 # Ticket 2.\n# Old b.\nb = 1\n# Ticket 3.\nnon_critical = ['x']\n\
         # Ticket 4.\ncompare = [\n  # Ticket 5.\n  '/ours',\n  '/old',\n] # Ticket 6.\n",
    );
    for (recorded, above_b) in [(Some(record(&old, "")), "# New b."), (None, "# Old b.")] {
        let (update, _) = update(&site(&edited, "", recorded), &record(&new, ""));
        for kept in [
            &format!("# Ticket 1.\na = 2 # Ticket 2.\n{above_b}\nb = 2\n"),
            "# Ticket 3.\ncritical_services = ['y']",
            "# Ticket 4.\ncompare = [\n  # Ticket 5.\n  '/ours',",
            "\"/new\"",
            "] # Ticket 6.",
        ] {
            assert!(update.config.contains(kept), "{kept} is not in {}", update.config);
        }
    }
}

#[test]
fn without_a_record_each_difference_needs_a_decision() {
    let site = site(EDITED, "own\n2\n3\n4\n5\n6", None);
    let (update, asked) = update(&site, &record(NEW, "1\n2\n3\n4\n5\n6\nnew\n"));
    let keys = ["a", "b", "c", "compare", "gone"].map(|key| format!("unit pbx, {key}"));
    let others = ["unit web is new", "pbx/run, line 1", "pbx/run, line 5"].map(str::to_owned);
    assert_eq!(asked, [&["unit db is new".to_owned()][..], &keys, &others].concat());
    assert_eq!(units_of(&update)[1]["b"].as_str(), Some("own"));
    assert_eq!(update.files["pbx/run"], "own\n2\n3\n4\n5\n6\nnew\n");
}

#[test]
fn a_conflict_in_one_part_of_a_file_leaves_the_other_changes_of_both_sides() {
    let site = site(OLD, "a\n2\n3\nsite\n5\n6\n7", Some(record(OLD, "1\n2\n3\n4\n5\n6\n7")));
    let profile = record(OLD, "1\n2\n3\nprofile\n5\n6\nb");
    for (takes_profile, side) in [(true, "profile"), (false, "site")] {
        let mut asked = Vec::new();
        let mut decide = |difference: &Difference| {
            asked.extend(difference.lines.clone());
            Ok(takes_profile)
        };
        let update = plan(&site, &profile, &mut decide).unwrap();
        assert_eq!(asked, ["-site", "+profile"]);
        assert_eq!(update.files["pbx/run"], format!("a\n2\n3\n{side}\n5\n6\nb"));
    }
}

#[test]
fn a_renamed_unit_and_a_removed_bind_stay_so() {
    let old = "[[unit]]\nname = 'pbx'\nsystemd = 'pbx.service'\nbinds = ['/log']\n";
    let site = site(
        "[[unit]]\nname = 'phones'\nsystemd = 'pbx.service'\n",
        "",
        Some(record(old, "")),
    );
    let (update, asked) = update(&site, &record(&format!("{old}a = 1\n"), ""));
    assert!(asked.is_empty() && update.binds.is_empty());
    let expected = "unit = [{name = 'phones', systemd = 'pbx.service', a = 1}]";
    assert_eq!(units_of(&update), expected.parse::<toml::Table>().unwrap()["unit"]);
}

fn fill(text: &str) -> String {
    let text = text.replace("{vip}", "10.0.0.9").replace("{mnt}", "/srv/holdfast");
    text.replace("{public_address}", "")
}

/// Each directory has the `units.toml` of every profile of one release.
#[test]
fn the_units_of_each_released_profile_become_those_of_today() {
    let parse = |text: &str| holdfast_config::parse_without_keys(Path::new("/etc/holdfast/holdfast.toml"), text);
    let mut count = 0;
    for release in std::fs::read_dir("src/profile/update/released").unwrap() {
        let release = release.unwrap().path();
        for profile in Profile::all() {
            let read = |layer: &crate::profile::Layer| {
                std::fs::read_to_string(release.join(&layer.description.name).with_extension("toml")).ok()
            };
            let Some(layers) = profile.layers.iter().map(read).collect::<Option<Vec<_>>>() else {
                continue;
            };
            let old = units::merge(layers.iter().map(String::as_str), &units::assume_installed).unwrap();
            let today = profile.record(&profile.units_with(&units::assume_installed).unwrap(), &fill);
            let site = Site {
                config: format!("{HEAD}{}", fill(&old)),
                files: BTreeMap::new(),
                record: None,
            };
            let old_units = parse(&site.config).unwrap().units;
            assert!(Profile::of_units(&old_units).is_some() || profile.layers.len() > 1);
            let update = plan(&site, &today, &mut |_| Ok(true)).unwrap();
            assert_eq!(update.files, today.files);
            let updated = parse(&update.config).unwrap().units;
            for wanted in parse(&format!("{HEAD}{}", today.units)).unwrap().units {
                let unit = updated.iter().find(|unit| unit.name == wanted.name).unwrap();
                assert!(wanted.compare.iter().all(|path| unit.compare.contains(path)));
                let expected = holdfast_config::Unit {
                    binds: unit.binds.clone(),
                    links: unit.links.clone(),
                    compare: unit.compare.clone(),
                    ..wanted
                };
                assert_eq!(*unit, expected, "{release:?}");
            }
            count += 1;
        }
    }
    assert_eq!(count, 15);
}

/// `scripts/record-sites.sh` records these sites. Nobody has edited them, so their records leave nothing to decide.
#[test]
fn the_record_of_a_released_site_leads_to_the_profile_of_today() {
    for name in ["kamailio", "portsip"] {
        let file = Path::new("../../tests/fixtures/sites/d983fd46")
            .join(name)
            .join("holdfast.toml");
        let released = Record::read(&file).unwrap().unwrap();
        let site = Site {
            config: std::fs::read_to_string(&file).unwrap(),
            files: released.files.clone(),
            record: Some(released),
        };
        let profile = Profile::load(name).unwrap();
        let units = profile.units_with(&units::assume_installed).unwrap();
        let today = profile.record(&units, &fill);
        let (update, asked) = update(&site, &today);
        assert_eq!(asked, [""; 0]);
        assert_eq!(units_of(&update), today.units.parse::<toml::Table>().unwrap()["unit"]);
        let mut files = site.files;
        files.extend(update.files);
        assert!(today.files.iter().all(|(path, text)| files[path] == *text), "{name}");
    }
}
