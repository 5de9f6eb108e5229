//! Reads classes through the mount, as `getfattr` does.

use std::fs;
use std::path::Path;

use holdfast_proto::control::Classes;
use holdfast_system::escape;

use super::change::{CLASS, explain};
use super::text;
use crate::error::Result;

const SEAL: &str = "holdfast.seal";

/// The maximum length, in bytes, of the extended attributes that hold the class and the seal.
const VALUE_MAX: usize = 128;

fn attribute(path: &Path, name: &str) -> rustix::io::Result<String> {
    let mut value = [0; VALUE_MAX];
    let len = rustix::fs::lgetxattr(path, name, &mut value)?;
    Ok(escape::escape(&value[..len]))
}

pub(super) fn class(path: &Path) -> Result<String> {
    attribute(path, CLASS).map_err(|error| explain(path, error.into()))
}

/// Returns the output of `holdfast classes show`: the class, where it comes from, and for a file its seal, which is the
/// hash of a closed recording.
pub(super) fn show(path: &Path, listed: &Classes) -> Result<String> {
    let class = class(path)?;
    let full = fs::canonicalize(path).map_err(|error| explain(path, error))?;
    let inside = full.strip_prefix(&listed.mount_path).map(escape::path);
    let mut out = format!("{}: class {class}\n", escape::path(path));
    if let Ok(inside) = inside {
        out.push_str(&format!("  {}\n", text::origin(&inside, &class, listed)));
    }
    if full.is_file() {
        out.push_str(&match attribute(path, SEAL) {
            Ok(seal) => format!("  sealed: blake3 {seal}\n"),
            Err(rustix::io::Errno::NODATA) if class == "recordings" => {
                "  not sealed: the file is open or was just closed, or the active node failed before sealing it\n"
                    .to_owned()
            }
            Err(rustix::io::Errno::NODATA) => {
                "  not sealed: only files of the class recordings are sealed\n".to_owned()
            }
            Err(error) => return Err(explain(path, error.into())),
        });
    }
    Ok(out)
}
