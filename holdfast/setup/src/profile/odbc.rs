//! Reads the settings of unixODBC, to find the driver libraries that the PBX's data sources need on each server.

use std::path::{Path, PathBuf};

use holdfast_config::assignments;

use super::dependencies::beginning_of;

/// Returns the files that unixODBC needs besides `sources` (odbc.ini): `drivers` (odbcinst.ini), and the library of
/// each driver that a data source uses.
pub(super) fn odbc_files(sources: &Path, drivers: &Path) -> Vec<PathBuf> {
    let libraries = odbc_drivers(drivers);
    let mut files = vec![drivers.to_owned()];
    for (_, driver) in odbc_drivers(sources) {
        // A data source's driver is the name of a section in `drivers`, or the library itself.
        let listed = libraries.iter().find(|(name, _)| name.eq_ignore_ascii_case(&driver));
        let library = listed.map_or(&driver, |(_, library)| library);
        // Debian's unixODBC looks for a library without a directory here.
        let default = format!("/usr/lib/{}-linux-gnu/odbc", std::env::consts::ARCH);
        files.push(Path::new(&default).join(library));
    }
    files
}

/// Returns each section of an INI file that has the key `Driver`, with its value.
fn odbc_drivers(file: &Path) -> Vec<(String, String)> {
    let is_driver = |key: &str| ["driver", "driver64"].contains(&key.to_lowercase().as_str());
    assignments::in_sections(&beginning_of(file))
        .filter(|(_, key, value)| is_driver(key) && !value.is_empty())
        .map(|(section, _, value)| (section.to_owned(), value.to_owned()))
        .collect()
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn data_sources_bring_their_drivers_along() {
        let top = tempfile::tempdir().unwrap();
        let sources = top.path().join("odbc.ini");
        let drivers = top.path().join("odbcinst.ini");
        fs::write(&sources, "[cdr]\r\ndriver = maria\r\n[crm]\nDriver=/opt/crm.so\n").unwrap();
        fs::write(
            &drivers,
            "[Maria]\nDriver=/opt/maria.so\n[Unused]\nDriver=/opt/unused.so\n",
        )
        .unwrap();
        assert_eq!(
            odbc_files(&sources, &drivers),
            [drivers, "/opt/maria.so".into(), "/opt/crm.so".into()]
        );
    }
}
