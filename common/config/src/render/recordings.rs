//! Writes `[recordings]` and `[archive]`. They are left out while they have their defaults, so that older releases can
//! read the file.

use glob::Pattern;

use crate::defaults::MIB;
use crate::recordings::{Archive, Recordings};
use crate::writer::{Writer, number, path, seconds};

pub(super) fn write(out: &mut Writer, recordings: &Recordings) {
    let defaults = Recordings {
        archive: recordings.archive.clone(),
        keep_ctime: recordings.keep_ctime,
        ..Recordings::default()
    };
    if recordings.keep_ctime || *recordings != defaults {
        out.line("");
        out.table("recordings");
        out.flag("keep_ctime", recordings.keep_ctime);
    }
    if *recordings != defaults {
        out.flag("write_behind", recordings.write_behind);
        out.set("repair_after_failover", recordings.repair_after_failover);
        out.set("settle_s", seconds(recordings.settle));
        out.set("keep_truncated", recordings.keep_truncated);
        out.set("keep_replaced", recordings.keep_replaced);
        out.set("keep_deleted", recordings.keep_deleted);
        out.set("keep_s", seconds(recordings.keep_for));
        out.set("keep_mib", number(recordings.keep_bytes / MIB));
        if recordings.restore_keeps_newer != defaults.restore_keeps_newer {
            out.set("restore_keeps_newer", recordings.restore_keeps_newer.clone());
        }
    }
    if let Some(settings) = defaults.archive {
        archive(out, settings);
    }
}

fn archive(out: &mut Writer, archive: Archive) {
    out.line("");
    out.table("archive");
    out.set("url", archive.location.url());
    out.optional("endpoint", archive.endpoint);
    out.optional("region", archive.region);
    out.optional("ca", archive.ca.map(path));
    out.optional("credentials_file", archive.credentials_file.map(path));
    out.set("instance_metadata", archive.instance_metadata);
    out.optional("metadata_endpoint", archive.metadata_endpoint);
    out.set("mib_s", number(archive.rate / MIB));
    out.optional("delete_after_s", archive.delete_after.map(seconds));
    out.optional("keep_for", archive.keep_for.map(seconds));
    out.list("delete_include", archive.delete_include.iter().map(Pattern::as_str));
    out.list("mixed", archive.mixed);
    out.flag("virtual_hosted", archive.virtual_hosted);
    out.optional("credentials_profile", archive.credentials_profile);
    out.optional("proxy", archive.proxy);
    out.optional("storage_class", archive.storage_class);
    out.optional("server_side_encryption", archive.server_side_encryption);
    out.optional("kms_key_id", archive.kms_key_id);
}
