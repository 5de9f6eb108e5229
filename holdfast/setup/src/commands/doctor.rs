//! `holdfast doctor`: checks a node before and after set-up, and prints what to change.

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use clap::Args;
use holdfast_cluster::client::block_on;
use holdfast_cluster::error::Result;
use holdfast_cluster::server::left;
use holdfast_cluster::terminal::output::{complain, print};
use holdfast_cluster::terminal::target::Target;
use holdfast_config::defaults::CONFIG_FILE;
use holdfast_system::escape;

use crate::doctor::{Bundle, Node, Status, examine};

const HELP: &str = "\
It works without a configuration, with a stopped daemon and in a running cluster. It does not interrupt calls.

Exit code: 0 no check failed, 1 a check failed or, with --strict, gave a warning, 2 doctor could not do its work.

Examples:
  holdfast doctor
  holdfast doctor --wait 2m
  holdfast doctor --bundle /root/holdfast-support.tar.gz";

#[derive(Args)]
#[command(after_help = HELP)]
pub struct Doctor {
    /// Print JSON
    #[arg(long)]
    json: bool,
    /// Exit with 1 on warnings too, except those of the checks `security` and `site`
    #[arg(long)]
    strict: bool,
    /// Also write the results, status, events, configuration and logs to this .tar.gz file, without secrets
    #[arg(long, value_name = "FILE")]
    bundle: Option<PathBuf>,
    /// While the daemons are stopped: listen on both ports and wait this long for `holdfast doctor --wait` on the peers
    #[arg(long, value_name = "DURATION", value_parser = parse_wait)]
    wait: Option<Duration>,
    /// Without a configuration: the directory that will hold the store [default: /var/lib/holdfast]
    #[arg(long, value_name = "DIR", conflicts_with = "config")]
    store: Option<PathBuf>,
    #[command(flatten)]
    target: Target,
}

fn parse_wait(text: &str) -> std::result::Result<Duration, String> {
    let parsed = text
        .parse()
        .map(Duration::from_secs)
        .or_else(|_| humantime::parse_duration(text));
    let valid = parsed.ok().filter(|wait| *wait <= Duration::from_secs(3600));
    valid.ok_or_else(|| "expected a duration of at most an hour, such as 60s or 2m".to_owned())
}

impl Doctor {
    pub fn run(self) -> Result<ExitCode> {
        holdfast_cluster::terminal::signals::end_programs_with_command();
        let file = self.target.config.as_deref().unwrap_or(CONFIG_FILE.as_ref());
        if left::state(file).is_some() {
            complain("This server has left its cluster, so there is nothing to check.");
            return Ok(ExitCode::from(2));
        }
        let bundle = self.bundle.as_deref().map(Bundle::create).transpose()?;
        block_on(async {
            let node = Node::find(self.target.socket, self.target.config).await?;
            let report = examine(&node, self.store, self.wait.unwrap_or_default()).await;
            print(&if self.json {
                format!("{:#}\n", report.json())
            } else {
                report.text()
            })?;
            if let Some(bundle) = bundle {
                let path = escape::path(bundle.write(&node, &report).await?);
                complain(&format!(
                    "Wrote {path}. Known secrets are removed, but read the logs before you share it."
                ));
            }
            let failures = report.count(Status::Failed) + if self.strict { report.count(Status::Warning) } else { 0 };
            Ok(ExitCode::from(u8::from(failures > 0)))
        })
    }
}
