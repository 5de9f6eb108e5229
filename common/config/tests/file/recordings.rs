//! The sections `[recordings]` and `[archive]`.

use std::path::Path;

use holdfast_config::edit::with_shared;
use holdfast_config::{Config, load_without_keys, render};

use crate::directory::{Directory, GOOD};

pub(crate) fn load(text: &str) -> Result<Config, String> {
    let directory = Directory::good();
    directory.write(text);
    load_without_keys(&directory.config()).map_err(|error| error.to_string())
}

#[test]
fn the_sections_survive_rendering_and_reach_the_other_nodes() {
    let text = format!(
        "{GOOD}\n[recordings]\nkeep_s = \"2d\"\nkeep_mib = \"1GiB\"\nwrite_behind = true\n\
         [archive]\nurl = \"s3://calls/site/\"\ndelete_after_s = \"30d\"\n\
         delete_include = ['a/**/*.wav']\nmixed = ['a']\nproxy = 'http://127.0.0.1:3128'\nvirtual_hosted = true\n\
         storage_class = 'STANDARD_IA'\nserver_side_encryption = 'aws:kms'\nkms_key_id = 'alias/calls'\n"
    );
    let recordings = load(&text).unwrap().recordings;
    assert!(recordings.write_behind);
    let archive = recordings.archive.as_ref().unwrap();
    assert_eq!(
        (recordings.keep_for.as_secs(), recordings.keep_bytes),
        (172_800, 1 << 30)
    );
    assert_eq!(
        (archive.location.url(), archive.instance_metadata),
        ("s3://calls/site".into(), false)
    );
    assert_eq!(load(&render(&load(&text).unwrap())).unwrap().recordings, recordings);
    let merged = |own, source| with_shared(Path::new("/etc/holdfast/holdfast.toml"), own, source).unwrap();
    assert_eq!(load(&merged(GOOD, &text)).unwrap().recordings, recordings);
    assert_eq!(load(&merged(&text, GOOD)).unwrap().recordings, Default::default());
}

#[test]
fn a_wrong_archive_is_refused_without_quoting_a_password() {
    let mount = load(GOOD).unwrap().mount.path.join("archive");
    for (keys, key) in [
        ("", "archive.url"),
        (
            "url = 's3://calls'\ndelete_include = ['/a/*']",
            "archive.delete_include",
        ),
        ("url = 's3://calls'\nstorage_class = 'GLACIER'", "archive.storage_class"),
        ("url = 's3://calls'\nkms_key_id = 'a'", "archive.kms_key_id"),
        ("url = 'archive'", "archive.url"),
        ("url = 's3://id:hunter2@calls'", "archive.url"),
        (format!("url = {mount:?}").as_str(), "mount.path"),
        (
            "url = 's3://calls'\nendpoint = 'https://id:hunter2/x@s3.example.com'",
            "archive.endpoint",
        ),
        (
            "url = 's3://calls'\nmetadata_endpoint = 'http://127.0.0.1:1'",
            "instance_metadata",
        ),
        ("url = 's3://calls'\ndelete_after_s = 0", "archive.delete_after_s"),
    ] {
        let error = load(&format!("{GOOD}\n[archive]\n{keys}")).unwrap_err();
        assert!(error.contains(key) && !error.contains("hunter2"), "{error}");
    }
}
