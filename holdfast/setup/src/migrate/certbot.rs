//! Finds out whether the PBX uses a certificate from certbot. certbot's whole directory must then be replicated,
//! because it also has the account and the settings with which the next active node renews the certificate.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use holdfast_system::directories::entries;
use holdfast_system::named_paths;

/// Where certbot keeps its files unless it is told otherwise.
pub(crate) const CERTBOT: &str = "/etc/letsencrypt";

/// Returns the contents of a regular file of a limited size, and nothing for anything else.
fn contents_of(file: &Path) -> Vec<u8> {
    let is_text = file
        .metadata()
        .is_ok_and(|found| found.is_file() && found.len() <= named_paths::TEXT_BYTES_MAX);
    is_text.then(|| fs::read(file).ok()).flatten().unwrap_or_default()
}

/// Returns true if a file in those `directories` that hold settings has one of certbot's certificates, or names a file
/// that has one. A hook often copies a certificate into the PBX's own directory, so the contents are compared.
pub(crate) fn is_used(certbot: &Path, directories: &[PathBuf]) -> bool {
    let versions = entries(&certbot.join("archive")).flat_map(|name| entries(&name));
    let is_certificate = |file: &PathBuf| {
        file.file_name()
            .is_some_and(|name| name.as_encoded_bytes().starts_with(b"cert"))
    };
    let mut certificates: Vec<String> = versions
        .filter(is_certificate)
        .map(|file| String::from_utf8_lossy(&contents_of(&file)).trim().to_owned())
        .collect();
    certificates.retain(|certificate| !certificate.is_empty());
    if certificates.is_empty() {
        return false;
    }
    let mut pending: Vec<PathBuf> = directories
        .iter()
        .filter(|path| named_paths::has_settings(path))
        .cloned()
        .collect();
    let mut files = BTreeSet::new();
    while let Some(path) = pending.pop().filter(|_| files.len() < named_paths::FILES_MAX) {
        if path.is_dir() && !path.is_symlink() {
            pending.extend(entries(&path));
        } else {
            files.insert(path);
        }
    }
    let mut named: BTreeSet<PathBuf> = files
        .iter()
        .flat_map(|file| named_paths::in_text(&contents_of(file)))
        .collect();
    // FreeSWITCH's settings name only the directory of its certificates.
    let in_named = named
        .iter()
        .flat_map(|path| entries(path).filter(|file| file.extension() == Some("pem".as_ref())));
    files.extend(in_named);
    files.append(&mut named);
    files.iter().any(|file| {
        let contents = contents_of(file);
        let text = String::from_utf8_lossy(&contents);
        certificates.iter().any(|certificate| text.contains(certificate))
    })
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "the directory is the test's own")]
mod tests {
    use super::*;

    #[test]
    fn a_certificate_of_certbot_is_found_by_its_path_and_in_a_copy() {
        let top = tempfile::tempdir().unwrap();
        let path = |name: &str| top.path().join(name);
        let certificate = |body| format!("-----BEGIN CERTIFICATE-----\n{body}\n-----END CERTIFICATE-----\n");
        let setting = format!("cert_file={}\n", path("acme/archive/pbx/cert1.pem").display());
        for (name, text) in [
            ("acme/archive/pbx/cert1.pem", certificate("pbx")),
            ("acme/archive/pbx/chain1.pem", certificate("authority")),
            ("etc/named/pjsip.conf", setting.clone()),
            (
                "etc/copied/keys/tls.pem",
                certificate("pbx") + &certificate("authority"),
            ),
            ("etc/other/pjsip.conf", format!(";{setting}")),
            ("etc/other/tls.pem", certificate("other") + &certificate("authority")),
        ] {
            fs::create_dir_all(path(name).parent().unwrap()).unwrap();
            fs::write(path(name), text).unwrap();
        }
        let judge = |name: &str| is_used(&path("acme"), &[path(name)]);
        assert_eq!(["etc/named", "etc/copied", "etc/other"].map(judge), [true, true, false]);
    }
}
