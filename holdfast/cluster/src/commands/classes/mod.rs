//! `holdfast classes`: shows and changes the classes of directories. A *class* is a setting that determines what writes
//! and `close` wait for. New files and directories inherit it from their parent.

pub mod change;
mod read;
mod text;

use std::path::PathBuf;

use clap::{Args, Subcommand};
use holdfast_proto::control::Classes as Listed;
use holdfast_system::escape;
use holdfast_system::safe_path::{RootedPath, resolve};

use self::change::{apply_below, explain, set};
use crate::client::{Daemon, block_on};
use crate::error::{Error, Result};
use crate::terminal::output;
use crate::terminal::target::Target;

/// The daemon may need a while, because it finds the name of each directory by searching that directory's parent.
const ANSWER_WITHIN: std::time::Duration = std::time::Duration::from_secs(30);

const HELP: &str = "\
Examples:
  holdfast classes
  holdfast classes set recordings /srv/holdfast/recordings";

#[derive(Args)]
#[command(args_conflicts_with_subcommands = true, after_help = HELP)]
pub struct Classes {
    #[command(subcommand)]
    order: Option<Order>,
    /// Print one JSON document instead of text
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    target: Target,
}

#[derive(Subcommand)]
enum Order {
    /// Show the class of a file or directory, where it comes from, and the seal of a recording
    #[command(after_help = "Example:\n  holdfast classes show /srv/holdfast/recordings/call.wav")]
    Show {
        /// A file or directory on the mount of the active node
        path: PathBuf,
        #[command(flatten)]
        target: Target,
    },
    /// Set the class of a directory; new files and directories in it inherit the class
    #[command(after_help = "Example:\n  holdfast classes set recordings /srv/holdfast/recordings --all")]
    Set {
        /// One of default, database, recordings, logs, prompts, durable
        class: String,
        #[command(flatten)]
        directory: Directory,
    },
    /// Remove the class of a directory, so that it inherits the class of its parent again
    #[command(after_help = "Example:\n  holdfast classes clear /srv/holdfast/recordings --all")]
    Clear(Directory),
}

// The arguments of `set` and `clear`.
#[derive(Args)]
struct Directory {
    /// A directory on the mount of the active node
    directory: PathBuf,
    /// Also change the existing contents, except for subdirectories that have a class of their own. Call records do not
    /// get the class logs
    #[arg(long)]
    all: bool,
    #[command(flatten)]
    target: Target,
}

impl Classes {
    pub fn run(self) -> Result<()> {
        match self.order {
            None => {
                let listed = list(&self.target)?;
                let text = if self.json {
                    text::json(&listed)
                } else {
                    text::all(&listed)
                };
                output::print(&text)?;
            }
            Some(Order::Show { path, target }) => {
                output::print(&read::show(&path, &list(&target)?)?)?;
            }
            Some(Order::Set { class, directory }) => {
                if !holdfast_config::CLASSES.contains(&class.as_str()) {
                    return Err(Error::Argument {
                        text: class,
                        right: "no such class; expected default, database, recordings, logs, prompts or durable",
                    });
                }
                change(&directory, Some(&class))?;
            }
            Some(Order::Clear(directory)) => change(&directory, None)?,
        }
        Ok(())
    }
}

/// Sets or clears the directory's class, and reports the result. With `all`, it also applies that class to the existing
/// contents, except for subdirectories that have a class of their own.
fn change(Directory { directory, all, target }: &Directory, class: Option<&str>) -> Result<()> {
    set(directory, class)?;
    let resolved = resolve(directory).map_err(|error| explain(directory, error))?;
    let class = read::class(&resolved)?;
    let text = if *all {
        let own = list(target)?.given.iter().map(|given| given.inode).collect();
        let top = RootedPath::open_root(directory).map_err(|error| explain(directory, error))?;
        let applied = apply_below(&top, &class, &own)?;
        if let Some(too_deep) = applied.too_deep {
            return Err(Error::File {
                what: "everything else has its new class in",
                path: directory.to_owned(),
                source: std::io::Error::other(too_deep),
            });
        }
        format!(
            "{}: class {class}, also applied to {} below it.\n",
            escape::path(directory),
            holdfast_health::status::words::count(applied.changed, "inode")
        )
    } else {
        format!(
            "{}: class {class} for new files. Existing files keep their class; use --all to change them too.\n",
            escape::path(directory)
        )
    };
    output::print(&text).map(|_| ())
}

fn list(target: &Target) -> Result<Listed> {
    block_on(async { Daemon::connect(target.resolve()?).await?.classes(ANSWER_WITHIN).await })
}
