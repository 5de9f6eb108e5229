//! Compiles the .proto files with a compiler in Rust, so that no `protoc` has to be installed.

use std::fmt::Write as _;
use std::path::PathBuf;
use std::{env, fs};

use protox::prost::Message as _;

const EQ_AND_HASH: &str = "#[derive(Eq, Hash)]";

fn main() -> Result<(), Box<dyn std::error::Error>> {
    println!("cargo:rerun-if-changed=proto");
    let mut files = Vec::new();
    for entry in fs::read_dir("proto")? {
        files.push(entry?.path());
    }
    files.retain(|file| file.extension().is_some_and(|extension| extension == "proto"));
    files.sort();

    let output = PathBuf::from(env::var("OUT_DIR")?);
    let mut modules = String::new();
    for name in files.iter().filter_map(|file| file.file_stem()?.to_str()) {
        writeln!(
            modules,
            "#[allow(clippy::all, unreachable_pub, unused_qualifications)] \
             pub mod {name} {{ tonic::include_proto!(\"holdfast.{name}\"); }}"
        )?;
    }
    fs::write(output.join("modules.rs"), modules)?;

    let descriptors = protox::compile(files, ["proto"])?;
    // For tests/interface.rs.
    fs::write(output.join("descriptors.bin"), descriptors.encode_to_vec())?;
    tonic_prost_build::configure()
        .bytes(".holdfast.stream")
        .bytes(".holdfast.copy")
        .bytes(".holdfast.recordings")
        .bytes(".holdfast.repair")
        // Prost derives neither trait for a message with a map or a list of messages, and callers rely on them.
        .btree_map(".holdfast.history")
        .message_attribute(".holdfast.history.Standing", EQ_AND_HASH)
        .message_attribute(".holdfast.relation.Summary", EQ_AND_HASH)
        .message_attribute(".holdfast.relation.Service", EQ_AND_HASH)
        .message_attribute(".holdfast.stream.Hello", EQ_AND_HASH)
        .message_attribute(".holdfast.stream.Refused", EQ_AND_HASH)
        .message_attribute(".holdfast.copy.Begun", EQ_AND_HASH)
        // See src/secrets.rs.
        .skip_debug([
            ".holdfast.control.JoinToken",
            ".holdfast.joining.Credentials",
            ".holdfast.joining.RedeemRequest",
            ".holdfast.setup.BackupSettings",
            ".holdfast.control.SharedFile",
            ".holdfast.software.Entry",
            ".holdfast.software.UsedCopy",
            ".holdfast.setup.EnrolRequest",
            ".holdfast.setup.MigrateRequest",
            ".holdfast.control.Configuration",
            ".holdfast.configure.ApplyRequest",
            ".holdfast.configure.PrepareRequest",
        ])
        .compile_fds(descriptors)?;
    Ok(())
}
