//! Measures a file system with a very large number of files: the time for a tree walk, the memory use, and the failover
//! time, which should not grow with the number of files.

use std::fs::{self, File};
use std::io::{BufRead as _, BufReader, Read as _};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use clap::Args;
use rand::RngExt as _;
use rustix::fs::{XattrFlags, setxattr};
use rustix::process::{Resource, getrlimit};

use super::figures::{Figure, rate};
use super::files::drop_caches;
use super::report::{HOLDFAST, LOCAL, Report};
use super::run::say;
use crate::clock::now;
use crate::lab::{CheckVerdict, Lab, LabOptions, cluster_status};
use crate::process::run_ok;

const MAKERS: u64 = 4;
const IN_A_DIRECTORY: u64 = 1000;
const LOOKED_AT: u64 = 10_000;
const PROGRESS_EVERY: u64 = 500_000;
const WALK_LIMIT: Duration = Duration::from_secs(3600);
const BACK_LIMIT: Duration = Duration::from_secs(300);

#[derive(Debug, Args)]
pub struct Many {
    /// The number of empty files to create, with a thousand in each directory.
    #[arg(long, default_value_t = 1_000_000)]
    files: u64,
    /// The number of files to keep open at the same time.
    #[arg(long, default_value_t = 0)]
    open: u64,
    /// Also walk the tree with `du` and `ls -lR`, and compare with the local disk.
    #[arg(long)]
    walk: bool,
}

struct Tree {
    root: PathBuf,
    files: u64,
}

impl Tree {
    fn directory(&self, file: u64) -> PathBuf {
        let directory = file / IN_A_DIRECTORY;
        self.root
            .join(format!("{:03}/{:03}", directory / 1000, directory % 1000))
    }

    fn path(&self, file: u64) -> PathBuf {
        self.directory(file).join(format!("call-{file:09}.wav"))
    }

    /// Creates the files in several threads, each of which fills whole directories. Returns the files created per
    /// second.
    fn make(&self) -> Result<f64> {
        let (began, next, made) = (now(), AtomicU64::new(0), AtomicU64::new(0));
        let maker = || -> Result<()> {
            loop {
                let first = next.fetch_add(IN_A_DIRECTORY, Ordering::Relaxed);
                if first >= self.files {
                    return Ok(());
                }
                fs::create_dir_all(self.directory(first))?;
                for file in first..self.files.min(first + IN_A_DIRECTORY) {
                    let path = self.path(file);
                    File::create_new(&path).with_context(|| format!("creating {}", path.display()))?;
                    made.fetch_add(1, Ordering::Relaxed);
                }
            }
        };
        std::thread::scope(|scope| {
            let makers: Vec<_> = (0..MAKERS).map(|_| scope.spawn(maker)).collect();
            let mut told = 0;
            while !makers.iter().all(std::thread::ScopedJoinHandle::is_finished) {
                crate::clock::pause(Duration::from_millis(100));
                let made = made.load(Ordering::Relaxed);
                if made >= told + PROGRESS_EVERY {
                    told = made / PROGRESS_EVERY * PROGRESS_EVERY;
                    println!(
                        "  {told} of {} files, {:.0} s",
                        self.files,
                        began.elapsed().as_secs_f64()
                    );
                }
            }
            makers
                .into_iter()
                .try_for_each(|maker| maker.join().expect("a maker doesn't panic"))
        })?;
        Ok(rate(self.files as f64, began.elapsed()))
    }

    fn walk(&self, words: &[&str]) -> Result<f64> {
        let began = now();
        let mut command = Command::new(words[0]);
        command.args(&words[1..]).arg(&self.root).stdout(Stdio::null());
        let status = command.status().with_context(|| format!("running {}", words[0]))?;
        ensure!(status.success(), "{} exited with {status}", words.join(" "));
        ensure!(began.elapsed() < WALK_LIMIT, "{} took too long", words.join(" "));
        Ok(began.elapsed().as_secs_f64())
    }

    /// Calls `stat` on random files, and returns the calls per second.
    fn look(&self) -> Result<f64> {
        let began = now();
        for _ in 0..LOOKED_AT {
            let path = self.path(rand::rng().random_range(0..self.files));
            let found = fs::metadata(&path).with_context(|| format!("reading the attributes of {}", path.display()))?;
            ensure!(found.len() == 0, "{} has {} bytes", path.display(), found.len());
        }
        Ok(rate(LOOKED_AT as f64, began.elapsed()))
    }

    /// Opens `count` files, in as many processes as the limit on open files requires. Returns the files opened per
    /// second, and the processes.
    fn open(&self, count: u64) -> Result<(f64, Vec<Holder>)> {
        let (began, each) = (now(), may_open()?);
        let holders = (0..count).step_by(usize::try_from(each)?).map(|from| {
            let part = HoldOpen {
                root: self.root.clone(),
                from,
                count: each.min(count - from),
            };
            part.start()
        });
        let holders = holders.collect::<Result<Vec<_>>>()?;
        Ok((rate(count as f64, began.elapsed()), holders))
    }
}

/// Returns the limit on open files per process, minus a reserve for the process's own use.
fn may_open() -> Result<u64> {
    let limit = getrlimit(Resource::Nofile).current.unwrap_or(1 << 20);
    limit
        .checked_sub(100)
        .context("the limit on open files is too low; see `ulimit -n`")
}

/// The arguments of a helper process. It opens a range of files, prints `open`, and keeps them open until its standard
/// input ends.
#[derive(Debug, Args)]
pub struct HoldOpen {
    root: PathBuf,
    from: u64,
    count: u64,
}

/// A helper process that holds files open. Dropping this value kills it, which closes the files.
struct Holder(Child);

impl Drop for Holder {
    fn drop(&mut self) {
        drop(self.0.kill());
        drop(self.0.wait());
    }
}

impl HoldOpen {
    fn start(&self) -> Result<Holder> {
        let mut command = Command::new(std::env::current_exe()?);
        command.arg("hold-open").arg(&self.root);
        command.args([self.from.to_string(), self.count.to_string()]);
        let child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn();
        let mut holder = Holder(child.context("starting a process that opens files")?);
        let mut said = String::new();
        BufReader::new(holder.0.stdout.take().expect("piped")).read_line(&mut said)?;
        ensure!(said.trim() == "open", "a process that opens files ended early");
        Ok(holder)
    }

    /// Runs the helper process.
    ///
    /// # Errors
    /// Fails if a file cannot be opened.
    pub fn run(&self) -> Result<()> {
        let tree = Tree {
            root: self.root.clone(),
            files: self.from + self.count,
        };
        let open = |file| {
            let path = tree.path(file);
            File::open(&path).with_context(|| format!("opening {}", path.display()))
        };
        let files = (self.from..self.from + self.count)
            .map(open)
            .collect::<Result<Vec<_>>>()?;
        println!("open");
        std::io::stdin().read_to_end(&mut Vec::new())?;
        drop(files);
        Ok(())
    }
}

/// The limits on a daemon's resident memory in MiB, regardless of the number of files.
const ACTIVE_MAX: f64 = 256.0;
const STANDBY_MAX: f64 = 128.0;

/// Returns the resident memory in MiB of the active node and of the standby that uses more.
fn memory(lab: &Lab, active: &str) -> Result<(f64, f64)> {
    let view = lab.status()?;
    let of = |node: &str| {
        let bytes = cluster_status::entry(&view, node)["resident_bytes"].as_u64();
        bytes
            .map(|bytes| bytes as f64 / f64::from(1 << 20))
            .context("the process status has no memory size")
    };
    let others = lab.others(active).into_iter().map(|node| of(node.name()));
    let largest = others.collect::<Result<Vec<_>>>()?.into_iter().fold(0.0, f64::max);
    Ok((of(active)?, largest))
}

/// The results so far. Each is printed when it is added.
#[derive(Default)]
struct Measured(Report);

impl Measured {
    fn add(&mut self, place: &'static str, figure: Figure) {
        say(place, &figure);
        self.0.add(place, figure);
    }

    fn memory(&mut self, lab: &Lab, active: &str, rows: [&'static str; 2]) -> Result<()> {
        let (own, others) = memory(lab, active)?;
        ensure!(
            own <= ACTIVE_MAX && others <= STANDBY_MAX,
            "the active node uses {own:.0} MiB (limit {ACTIVE_MAX}), and a standby {others:.0} MiB (limit \
             {STANDBY_MAX})"
        );
        self.add(HOLDFAST, Figure::less(rows[0], "MiB", own));
        self.add(HOLDFAST, Figure::less(rows[1], "MiB", others));
        Ok(())
    }

    fn walks(&mut self, place: &'static str, tree: &Tree) -> Result<()> {
        for (cold, warm, words) in [
            ("du, cold", "du, warm", ["du", "-s"]),
            ("ls -lR, cold", "ls -lR, warm", ["ls", "-lR"]),
        ] {
            drop_caches()?;
            for row in [cold, warm] {
                self.add(place, Figure::less(row, "s", tree.walk(&words)?));
            }
        }
        Ok(())
    }
}

impl Many {
    /// Runs the measurements in `dir` and prints each result. All nodes and the local comparison share that disk.
    ///
    /// # Errors
    /// Fails if a file is missing or changed, a daemon uses too much memory, the replicas differ, or no node takes
    /// over.
    pub fn run(&self, dir: &Path) -> Result<Report> {
        ensure!(
            self.files > 0 && self.open <= self.files,
            "--open must not exceed --files"
        );
        println!("three nodes in network namespaces of this machine");
        let lab = Lab::up(LabOptions {
            dir: Some(dir.join("lab")),
            log_mib: 1024,
            ..LabOptions::default()
        })?;
        let active = lab.wait_ready(BACK_LIMIT)?;
        let tree = |root: PathBuf| Tree {
            root,
            files: self.files,
        };
        let shared = tree(lab.node(&active).mnt().join("files"));
        let mut measured = Measured::default();
        println!("creating {} files", self.files);
        fs::create_dir(&shared.root)?;
        // In the class `database`, as on a local disk, a change is safe only after the program has synced it.
        setxattr(&shared.root, "holdfast.class", b"database", XattrFlags::empty())?;
        measured.memory(
            &lab,
            &active,
            ["memory before, active node", "memory before, a standby"],
        )?;
        measured.add(HOLDFAST, Figure::more("create, 4 threads", "/s", shared.make()?));
        lab.wait_all_up_to_date(BACK_LIMIT)?;
        measured.memory(
            &lab,
            &active,
            ["memory after creation, active node", "memory after creation, a standby"],
        )?;
        if self.walk {
            println!("walking the tree, compared with the local disk");
            let local = tree(dir.join("local"));
            measured.add(LOCAL, Figure::more("create, 4 threads", "/s", local.make()?));
            measured.walks(LOCAL, &local)?;
            measured.walks(HOLDFAST, &shared)?;
            measured.memory(
                &lab,
                &active,
                ["memory after the walk, active node", "memory after the walk, a standby"],
            )?;
        }
        let mut held = None;
        if self.open > 0 {
            println!("opening {} files at once", self.open);
            let (speed, holders) = shared.open(self.open)?;
            measured.add(HOLDFAST, Figure::more("opened", "/s", speed));
            measured.memory(
                &lab,
                &active,
                [
                    "memory with open files, active node",
                    "memory with open files, a standby",
                ],
            )?;
            held = Some(holders);
        }
        println!("killing the active node");
        let began = now();
        lab.node(&active).kill()?;
        let next = lab.wait_active_other_than(&active, BACK_LIMIT)?;
        lab.wait_writable(&next, BACK_LIMIT)?;
        // The open files belonged to the killed node's mount, so they are no longer usable.
        drop(held);
        measured.add(
            HOLDFAST,
            Figure::less("failover, to the next write", "s", began.elapsed().as_secs_f64()),
        );
        let moved = tree(lab.node(&next).mnt().join("files"));
        measured.add(
            HOLDFAST,
            Figure::more("stat of 10,000 random files, cold", "/s", moved.look()?),
        );
        println!("comparing the replicas");
        lab.node(&active).start()?;
        lab.wait_all_up_to_date(BACK_LIMIT)?;
        let began = now();
        let checked = lab.check()?;
        ensure!(
            checked.verdict == CheckVerdict::Same,
            "`holdfast check`: {}",
            checked.said
        );
        measured.add(HOLDFAST, Figure::less("check", "s", began.elapsed().as_secs_f64()));
        measured.memory(
            &lab,
            &next,
            ["memory at the end, active node", "memory at the end, a standby"],
        )?;
        let mut size = Command::new("du");
        size.arg("-sm").arg(lab.node(&next).dir().join("store"));
        let size = run_ok(&mut size, WALK_LIMIT)?;
        let size: f64 = size.split_whitespace().next().unwrap_or("0").parse()?;
        measured.add(
            HOLDFAST,
            Figure::less("store size on disk, including the 1 GiB log", "MiB", size),
        );
        lab.down(false)?;
        Ok(measured.0)
    }
}
