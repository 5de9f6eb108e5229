//! Finds the Git commit at compile time. This is a macro and not a build script, so that a new commit recompiles only
//! the programs' `main.rs` and no library.

use std::path::{Path, PathBuf};
use std::process::Command;

use proc_macro::TokenStream;

/// Expands to the abbreviated commit of the workspace, or to `"unknown"` outside a Git checkout.
#[proc_macro]
pub fn commit(_: TokenStream) -> TokenStream {
    // This is the caller's package. The two programs lie at different depths below the workspace.
    let package = PathBuf::from(std::env::var_os("CARGO_MANIFEST_DIR").unwrap_or_default());
    let is_workspace = |directory: &&Path| directory.join("Cargo.lock").exists();
    let root = package.ancestors().find(is_workspace).unwrap_or(&package);
    let commit = rev_parse(root, &["--short=7", "HEAD"]).unwrap_or_else(|| "unknown".to_owned());
    // Cargo compiles the caller again when an included file changes.
    let mut inputs = String::new();
    for name in ["HEAD", "logs/HEAD"] {
        let file = rev_parse(root, &["--git-path", name]).map(|path| root.join(path));
        inputs.extend(
            file.filter(|file| file.exists())
                .map(|file| format!("const _: &[u8] = include_bytes!({file:?});")),
        );
    }
    format!("{{ {inputs} {commit:?} }}")
        .parse()
        .expect("the expansion is an expression")
}

/// Naming the Git directory keeps Git from finding an unrelated repository above an unpacked archive.
#[expect(clippy::disallowed_methods, reason = "this runs during the build")]
fn rev_parse(root: &Path, arguments: &[&str]) -> Option<String> {
    let output = Command::new("git")
        .current_dir(root)
        .args(["--git-dir=.git", "rev-parse"])
        .args(arguments)
        .output()
        .ok()?;
    output
        .status
        .success()
        .then(|| String::from_utf8_lossy(&output.stdout).trim().to_owned())
}
