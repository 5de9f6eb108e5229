//! Finds what a file that the PBX reads depends on in turn: a script's interpreter, and the files with which certbot
//! renews a certificate.

use std::fs;
use std::io::Read as _;
use std::path::{Path, PathBuf};

use holdfast_config::assignments;
use holdfast_system::directories::entries;

/// Where certbot keeps its files unless it is told otherwise.
pub(crate) const CERTBOT: &str = "/etc/letsencrypt";
/// Only this much of a file is read. A certificate with its chain and its key is much smaller.
const READ_BYTES_MAX: u64 = 64 << 10;

/// Returns the beginning of a regular file, and an empty string for anything else.
pub(super) fn beginning_of(file: &Path) -> String {
    let mut bytes = Vec::new();
    if file.is_file() {
        let _ = fs::File::open(file).and_then(|opened| opened.take(READ_BYTES_MAX).read_to_end(&mut bytes));
    }
    String::from_utf8_lossy(&bytes).into_owned()
}

/// Returns the program that runs a script with this text.
pub(super) fn interpreter(text: &str) -> Option<PathBuf> {
    let mut words = text.lines().next()?.strip_prefix("#!")?.split_whitespace();
    let program = Path::new(words.next()?);
    if !program.ends_with("env") {
        return program.is_absolute().then(|| program.to_owned());
    }
    let name = words.find(|word| !word.starts_with('-') && !word.contains('='))?;
    let candidates = ["/usr/local/bin", "/usr/bin"].map(|directory| Path::new(directory).join(name));
    candidates.into_iter().find(|candidate| candidate.exists())
}

/// What certbot needs in order to renew a certificate.
#[derive(Debug, Default, PartialEq)]
pub(super) struct Renewal {
    /// The certificate itself, the hooks and the credentials.
    pub files: Vec<PathBuf>,
    /// The directories into which certbot writes its challenges.
    pub web_roots: Vec<PathBuf>,
}

/// Finds the certificates in `text` that certbot manages in the directory `certbot`, and returns what it needs to renew
/// them. They are recognized by their contents, because a hook often copies a certificate into the PBX's own directory,
/// so that the PBX's settings do not name certbot's.
pub(super) fn renewal_of(text: &str, certbot: &Path) -> Renewal {
    let mut renewal = Renewal::default();
    if !text.contains("-----BEGIN CERTIFICATE-----") {
        return renewal;
    }
    let is_contained = |version: PathBuf| {
        let is_certificate = version
            .file_name()
            .is_some_and(|name| name.as_encoded_bytes().starts_with(b"cert"));
        let certificate = beginning_of(&version);
        is_certificate && !certificate.trim().is_empty() && text.contains(certificate.trim())
    };
    for archive in entries(&certbot.join("archive")).filter(|archive| entries(archive).any(is_contained)) {
        let name = archive.file_name().unwrap_or_default();
        renewal.files.push(certbot.join("live").join(name).join("cert.pem"));
        renewal
            .files
            .extend(entries(&certbot.join("renewal-hooks")).flat_map(|kind| entries(&kind)));
        let settings = beginning_of(&certbot.join(format!("renewal/{}.conf", name.display())));
        for (key, value) in settings.lines().filter_map(assignments::split) {
            let words = value.split(|character: char| character.is_whitespace() || "\"',;&|".contains(character));
            let paths = words.filter(|word| word.starts_with('/')).map(PathBuf::from);
            match key {
                "webroot_path" => renewal.web_roots.extend(paths),
                key if key.ends_with("_credentials") => renewal.files.extend(paths),
                // Only scripts count. The other files in a hook's command are usually those that it writes.
                key if key.ends_with("_hook") => renewal
                    .files
                    .extend(paths.filter(|path| beginning_of(path).starts_with("#!"))),
                _ => {}
            }
        }
    }
    renewal
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_interpreter_is_found_also_behind_env() {
        assert_eq!(interpreter("#!/usr/bin/php -q\n<?php"), Some("/usr/bin/php".into()));
        assert_eq!(
            interpreter("#! /usr/bin/env -S A=1 dash -e\n"),
            Some("/usr/bin/dash".into())
        );
        assert_eq!(["", "<?php\n#!/bin/sh", "#!sh"].map(interpreter), [None, None, None]);
    }

    #[test]
    fn a_copy_of_a_certificate_leads_to_certbots_files_and_its_hook() {
        let top = tempfile::tempdir().unwrap();
        let path = |name: &str| top.path().join(name);
        let certificate = |body| format!("-----BEGIN CERTIFICATE-----\n{body}\n-----END CERTIFICATE-----\n");
        let settings = format!(
            "archive_dir = /unused\n[renewalparams]\nrenew_hook = {} /etc/passwd\nwebroot_path = /var/www/acme,\n\
             dns_ovh_credentials = /root/ovh.ini\n",
            path("copy").display()
        );
        for (name, text) in [
            ("archive/pbx/cert1.pem", certificate("pbx")),
            ("archive/web/cert1.pem", certificate("web")),
            ("archive/web/chain1.pem", certificate("authority")),
            ("renewal/pbx.conf", settings),
            ("copy", "#!/bin/sh".to_owned()),
        ] {
            fs::create_dir_all(path(name).parent().unwrap()).unwrap();
            fs::write(path(name), text).unwrap();
        }
        let expected = Renewal {
            files: vec![path("live/pbx/cert.pem"), path("copy"), "/root/ovh.ini".into()],
            web_roots: vec!["/var/www/acme".into()],
        };
        let copy = certificate("pbx") + &certificate("authority");
        assert_eq!(renewal_of(&copy, top.path()), expected);
        assert_eq!(renewal_of(&certificate("other"), top.path()), Renewal::default());
    }
}
