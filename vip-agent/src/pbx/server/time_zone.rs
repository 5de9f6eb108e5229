//! Finds the server's time zone, with the other names that its tzdata has for it.

use std::collections::BTreeSet;
use std::fs;
use std::io::ErrorKind;
use std::path::Path;

use holdfast_health::status::parity::Zone;

/// Returns `None` if the zone cannot be read. `root` is the root directory.
pub(super) fn read(root: &Path) -> Option<Zone> {
    let link = root.join("etc/localtime");
    let contents = match fs::read(&link) {
        Ok(contents) => contents,
        // The C library then uses UTC, also if the link names a zone that is not installed.
        Err(error) if error.kind() == ErrorKind::NotFound => return Some(utc()),
        Err(_) => return None,
    };
    // Debian installs an alias as a link to its zone. Other distributions list it only in tzdata.zi.
    let paths = [fs::read_link(&link), link.canonicalize()];
    let mut names: Vec<String> = paths.iter().flatten().filter_map(|path| name_of(path)).collect();
    names.dedup();
    let index = fs::read_to_string(root.join("usr/share/zoneinfo/tzdata.zi")).unwrap_or_default();
    names.extend(aliases(&index, &names));
    Some(Zone {
        names,
        rule: rule_of(&contents),
    })
}

fn utc() -> Zone {
    Zone {
        names: vec!["Etc/UTC".to_owned(), "UTC".to_owned()],
        rule: "UTC0".to_owned(),
    }
}

fn name_of(path: &Path) -> Option<String> {
    let (_, name) = path.to_str()?.rsplit_once("zoneinfo/")?;
    Some(name.trim_start_matches('/').trim_start_matches("posix/").to_owned())
}

/// Returns the further names of the zone with these names. The index has a line `L ZONE ALIAS` for each alias.
fn aliases(index: &str, names: &[String]) -> BTreeSet<String> {
    let is_known = |name: &str| names.iter().any(|known| known == name);
    let links = index
        .lines()
        .filter_map(|line| line.strip_prefix("L ")?.split_once(' '));
    let zone = links.clone().find(|(zone, alias)| is_known(zone) || is_known(alias));
    let of_zone = links.filter(|(other, _)| zone.is_some_and(|(zone, _)| zone == *other));
    of_zone
        .flat_map(|(zone, alias)| [zone, alias])
        .filter(|name| !is_known(name))
        .map(str::to_owned)
        .collect()
}

/// Returns the zone's present rule, which is the last line of its file (RFC 8536, section 3.3).
fn rule_of(contents: &[u8]) -> String {
    let last_line = contents.rsplit(|byte| *byte == b'\n').nth(1).unwrap_or_default();
    String::from_utf8_lossy(last_line).into_owned()
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn a_zone_is_known_by_its_link_its_aliases_and_its_rule() {
        let root = tempfile::tempdir().unwrap();
        let zones = root.path().join("usr/share/zoneinfo");
        let localtime = root.path().join("etc/localtime");
        fs::create_dir_all(zones.join("Europe")).unwrap();
        fs::create_dir(root.path().join("etc")).unwrap();
        fs::write(zones.join("Europe/Kyiv"), b"TZif2\n\0\nEET-2\n").unwrap();
        symlink("Kyiv", zones.join("Europe/Kiev")).unwrap();
        assert_eq!(read(root.path()), Some(utc()));

        symlink("../usr/share/zoneinfo/Europe/Kiev", &localtime).unwrap();
        assert_eq!(read(root.path()).unwrap().names, ["Europe/Kiev", "Europe/Kyiv"]);
        let index = "L Etc/UTC UTC\nL Europe/Kyiv Europe/Kiev\nL Europe/Kyiv Europe/Uzhgorod\n";
        fs::write(zones.join("tzdata.zi"), index).unwrap();
        assert_eq!(
            read(root.path()).unwrap().names,
            ["Europe/Kiev", "Europe/Kyiv", "Europe/Uzhgorod"]
        );

        fs::remove_file(&localtime).unwrap();
        fs::copy(zones.join("Europe/Kyiv"), &localtime).unwrap();
        let copied = Zone {
            names: Vec::new(),
            rule: "EET-2".to_owned(),
        };
        assert_eq!(read(root.path()), Some(copied));

        fs::remove_file(&localtime).unwrap();
        symlink(zones.join("Europe/Berlin"), &localtime).unwrap();
        assert_eq!(read(root.path()), Some(utc()), "that zone is not installed");
    }
}
