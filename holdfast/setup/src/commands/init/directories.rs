//! Writes the output of `holdfast init` into a directory with a temporary name, and renames that when it is complete.

use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use holdfast_cluster::error::{Error, Result};
use holdfast_config::monitoring::WEB_TOKEN;
use holdfast_config::{Config, Node};

use super::profile::{Placeholders, invalid};
use crate::authority::{Authority, Pair, addresses_of};
use crate::paths::file_error;
use crate::profile::Profile;

/// An output directory that is being written.
pub(super) struct OutputDirectory {
    out: PathBuf,
    /// The temporary directory next to `out`. It is removed on drop unless `finish` has renamed it.
    temporary: PathBuf,
}

impl OutputDirectory {
    /// Checks that `out` is missing or empty, and creates the temporary directory.
    #[expect(clippy::disallowed_methods, reason = "it writes a new configuration")]
    pub(super) fn begin(out: &Path) -> Result<Self> {
        let failed = |source: io::Error| file_error("creating", out, source);
        let out = std::path::absolute(out).map_err(failed)?;
        match fs::read_dir(&out) {
            Ok(mut entries) => {
                if entries.next().is_some() {
                    return Err(Error::NotEmpty { dir: out });
                }
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(failed(error)),
        }
        let right = "expected the name of a new directory, such as /root/pbx";
        let name = out.file_name().ok_or_else(|| Error::Argument {
            text: out.display().to_string(),
            right,
        })?;
        let mut temporary = name.to_owned();
        temporary.push(format!(".new-{}", std::process::id()));
        let temporary = out.with_file_name(temporary);
        if let Some(parent) = out.parent() {
            fs::create_dir_all(parent).map_err(failed)?;
        }
        create_directory(&temporary)?;
        Ok(Self { out, temporary })
    }

    pub(super) fn path(&self) -> &Path {
        &self.temporary
    }

    pub(super) fn config_of(&self, node: &Node) -> PathBuf {
        self.temporary.join(&node.name).join("holdfast.toml")
    }

    pub(super) fn write_authority(&self, authority: &Authority) -> Result<()> {
        let Pair { certificate, key } = authority.own();
        let ca = self.temporary.join("ca");
        create_directory(&ca)?;
        file(&ca.join("ca.pem"), 0o644, &certificate)?;
        file(&ca.join("ca.key"), 0o600, &key)
    }

    pub(super) fn write_node(&self, config: &Config, authority: &Authority, web_token: &str) -> Result<()> {
        let name = &config.cluster.nodes[config.this].name;
        create_directory(&self.temporary.join(name))?;
        let Pair { certificate, key } = authority.certify(name, &addresses_of(config, name))?;
        file(
            &config.file,
            0o600,
            &holdfast_config::monitoring::render_initial(config),
        )?;
        file(&config.tls.ca, 0o644, &authority.own().certificate)?;
        file(&config.tls.cert, 0o644, &certificate)?;
        file(&config.file.with_file_name(WEB_TOKEN), 0o600, web_token)?;
        file(&config.tls.key, 0o600, &key)
    }

    #[expect(clippy::disallowed_methods, reason = "it writes a new configuration")]
    pub(super) fn finish(self) -> Result<()> {
        // rename(2) replaces an empty directory at `out`, and fails if anything else is there.
        let moved = fs::rename(&self.temporary, &self.out);
        moved.map_err(|source| file_error("creating", &self.out, source))
    }
}

impl Drop for OutputDirectory {
    #[expect(clippy::disallowed_methods, reason = "it writes a new configuration")]
    fn drop(&mut self) {
        // This fails once `finish` has renamed the directory. Otherwise the error that led here is the one to report.
        let _ = fs::remove_dir_all(&self.temporary);
    }
}

/// Appends the profile's units to a node's configuration file, and writes the profile's files into a subdirectory.
#[expect(clippy::disallowed_methods, reason = "it writes a new configuration")]
pub(super) fn write_profile(config: &Config, profile: &Profile, placeholders: &Placeholders<'_>) -> Result<()> {
    let opened = OpenOptions::new().append(true).open(&config.file);
    let opened = opened.map_err(|source| file_error("writing", &config.file, source))?;
    let record = profile.record(&profile.units().map_err(invalid)?, &|text| placeholders.fill(text));
    fill(&opened, &config.file, &format!("\n{}", record.units))?;
    let files = profile.files(&|text| placeholders.fill(text));
    for shared in files.into_iter().chain([record.to_file()]) {
        let path = config.file.with_file_name(&shared.path);
        if !path.with_file_name("").exists() {
            create_directory(&path.with_file_name(""))?;
        }
        file(&path, shared.mode, &String::from_utf8_lossy(&shared.contents))?;
    }
    Ok(())
}

#[expect(clippy::disallowed_methods, reason = "it writes a new configuration")]
fn create_directory(path: &Path) -> Result<()> {
    let made = DirBuilder::new().mode(0o700).create(path);
    made.map_err(|source| file_error("creating", path, source))
}

/// Creates a file with `text` and syncs it. The file must not exist, and it has `mode` from the beginning.
pub(crate) fn file(path: &Path, mode: u32, text: &str) -> Result<()> {
    fill(&create(path, mode)?, path, text)
}

/// Creates an empty file as `file` does, for a caller that writes the text later with `fill`.
#[expect(clippy::disallowed_methods, reason = "it writes a new configuration")]
pub(crate) fn create(path: &Path, mode: u32) -> Result<File> {
    let made = OpenOptions::new().write(true).create_new(true).mode(mode).open(path);
    made.map_err(|source| file_error("writing", path, source))
}

/// Writes `text` to the file and syncs it. `path` is only for the error message.
pub(crate) fn fill(mut file: &File, path: &Path, text: &str) -> Result<()> {
    let written = file.write_all(text.as_bytes()).and_then(|()| file.sync_all());
    written.map_err(|source| file_error("writing", path, source))
}
