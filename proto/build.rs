//! Compiles the .proto files with a compiler in Rust, so that no `protoc` has to be installed.

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let files = [
        "proto/configure.proto",
        "proto/connections.proto",
        "proto/control.proto",
        "proto/copy.proto",
        "proto/diagnostics.proto",
        "proto/events.proto",
        "proto/failover.proto",
        "proto/history.proto",
        "proto/recordings.proto",
        "proto/recovery.proto",
        "proto/repair.proto",
        "proto/setup.proto",
        "proto/snapshot.proto",
        "proto/stream.proto",
    ];
    for file in files {
        println!("cargo:rerun-if-changed={file}");
    }
    let descriptors = protox::compile(files, ["proto"])?;
    tonic_prost_build::configure()
        .bytes(".holdfast.stream")
        .bytes(".holdfast.copy")
        .bytes(".holdfast.recordings")
        .bytes(".holdfast.repair")
        // See src/secrets.rs.
        .skip_debug([
            ".holdfast.control.JoinToken",
            ".holdfast.control.SharedFile",
            ".holdfast.setup.EnrolRequest",
            ".holdfast.setup.MigrateRequest",
            ".holdfast.control.Configuration",
            ".holdfast.configure.ApplyRequest",
            ".holdfast.configure.PrepareRequest",
        ])
        .compile_fds(descriptors)?;
    Ok(())
}
