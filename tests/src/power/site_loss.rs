//! Cuts the power of a standby during its resync, and then acts as if the other two nodes were lost.
//!
//! The recovery runs on a copy of the standby's store, so the cluster goes on. The export must hold everything that the
//! standby had confirmed before it went away, and no mixture of old and new data.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use rand::RngExt as _;
use rand::rngs::StdRng;
use toml::Table;

use super::cut::Cut;
use super::look::look_with;
use crate::clock::{pause, wait_for};
use crate::lab::disk::{Cache, Disk};
use crate::lab::{Lab, Node};
use crate::process::{run_ok, run_with_input};
use crate::signals::before_cleaning_up;
use crate::workload::ledger::Ledger;

const LIMIT: Duration = Duration::from_secs(120);
/// A file that is overwritten as a whole with one letter. Three versions of it are more than the log holds.
const BALLAST: &str = "ballast";
const BALLAST_MIB: usize = 32;
const OLD: u8 = b'a';
const NEW: [u8; 3] = *b"bcd";
/// The resync is stopped at most this long after its beginning, which is about the time that it takes.
const STOPPED_WITHIN_MS: u64 = 2500;

pub(super) struct SiteLoss<'a> {
    pub(super) lab: &'a Lab,
    /// The program that has the subcommand `look`.
    pub(super) program: &'a Path,
    pub(super) active: &'a Node,
    pub(super) standby: &'a Node,
}

impl SiteLoss<'_> {
    /// Writes the version of the ballast that the standby is to keep.
    pub(super) fn prepare(&self) -> Result<()> {
        self.write_ballast(OLD)
    }

    /// `confirmed` has what the standby is known to hold. Returns true if the cut has interrupted the transfer.
    pub(super) fn run(&self, confirmed: &Ledger, random: &mut StdRng) -> Result<bool> {
        let config = self.config()?;
        let store = PathBuf::from(config["store"]["path"].as_str().context("the store has no path")?);
        let identity = || fs::read_to_string(store.join("identity"));
        let first = self.cut_power(random)?;
        NEW.into_iter().try_for_each(|letter| self.write_ballast(letter))?;
        first.end(self.lab)?;
        let before = identity()?;
        wait_for("the resync to begin", LIMIT, || {
            Ok((store.join("copying").exists() || identity()? != before).then_some(()))
        })?;
        pause(Duration::from_millis(random.random_range(0..STOPPED_WITHIN_MS)));
        let second = self.cut_power(random)?;

        let directory = tempfile::tempdir_in(self.lab.dir())?;
        let copy = directory.path().join("store");
        {
            let _step = before_cleaning_up()?;
            Disk::of(self.standby.files()).restore()?;
            run_ok(
                Command::new("cp")
                    .args(["--archive", "--dereference"])
                    .args([&store, &copy]),
                LIMIT,
            )?;
        }
        second.end(self.lab)?;
        let was_interrupted = copy.join("copying").exists();
        self.recover_and_export(&copy, &directory.path().join("exported"))
            .and_then(|()| self.judge(&directory.path().join("exported"), confirmed, was_interrupted))
            .with_context(|| format!("recovering from {} alone", self.standby.name()))?;
        Ok(was_interrupted)
    }

    fn write_ballast(&self, letter: u8) -> Result<()> {
        let script = format!(
            r"tr '\0' {} </dev/zero | dd of={BALLAST} bs=1M count={BALLAST_MIB} iflag=fullblock conv=notrunc,fsync",
            char::from(letter)
        );
        let mut shell = Command::new("sh");
        run_ok(shell.current_dir(self.active.mnt()).args(["-c", &script]), LIMIT).map(drop)
    }

    fn cut_power(&self, random: &mut StdRng) -> Result<Cut> {
        let cut = Cut {
            nodes: vec![self.standby.name().to_owned()],
            caches: vec![Cache::ALL[random.random_range(0..Cache::ALL.len())]],
            active: self.active.name().to_owned(),
            off: Duration::ZERO,
            late: Duration::ZERO,
        };
        cut.strike(self.lab, random)?;
        Ok(cut)
    }

    fn config(&self) -> Result<Table> {
        Ok(fs::read_to_string(self.standby.files().config())?.parse()?)
    }

    fn recover_and_export(&self, store: &Path, out: &Path) -> Result<()> {
        let mut config = self.config()?;
        config["store"]["path"] = store.to_string_lossy().as_ref().into();
        let file = self.standby.dir().join("lost-site.toml");
        fs::write(&file, config.to_string())?;
        let name = config["cluster"]["name"].as_str().context("the cluster has no name")?;
        let mut recover = self.standby.command("holdfast")?;
        recover.args(["recover", "--force", "--config"]).arg(&file);
        let output = run_with_input(&mut recover, format!("{name}\n").as_bytes(), LIMIT)?;
        ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        let mut export = self.standby.command("holdfast")?;
        run_ok(
            export.args(["export", "--config"]).arg(&file).arg("--out").arg(out),
            LIMIT,
        )
        .map(drop)
    }

    fn judge(&self, exported: &Path, confirmed: &Ledger, was_interrupted: bool) -> Result<()> {
        let broken = confirmed.judge(&look_with(self.program, exported)?);
        ensure!(broken.is_empty(), "{}", broken.join("\n  "));
        let ballast = fs::read(exported.join(BALLAST)).context("reading the ballast")?;
        let is_version = |letter: u8| ballast == vec![letter; BALLAST_MIB << 20];
        ensure!(
            is_version(OLD) || (!was_interrupted && is_version(NEW[NEW.len() - 1])),
            "the ballast is neither the version from before the resync nor, after a complete one, the newest"
        );
        Ok(())
    }
}
