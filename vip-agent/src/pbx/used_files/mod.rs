//! Lists the local files that the units use while this node is active, and reports those that they write.
//!
//! The daemon reads the list, and makes sure that the standbys have those files. `opens` reports each file that is
//! opened or closed. A *look* at the processes adds what it cannot: that a file is being kept open for writing, the
//! files inside a container, and those that were opened before this agent began.

mod list;
mod opens;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use holdfast_config::used_files::{Scope, is_temporary, sightings_file};
use holdfast_config::{Config, UnitControl};
use holdfast_health::catalog::{Kind, Problem};
use holdfast_health::status::words;
use holdfast_system::clock::boottime_ms;
use holdfast_system::escape;
use holdfast_system::mounts::{self, Mount};
use holdfast_system::processes::{Cgroups, Process, Use, examples, members_below};
use parking_lot::Mutex;
use tokio::task::spawn_blocking;

use self::list::List;
use self::opens::{Batch, Opens};
use crate::pbx::units::{ClusterView, Member, Systemd, UnitSet, units_cgroup};

const EVERY: Duration = Duration::from_secs(1);
const LOOK_EVERY_MS: u64 = 5000;
const NAMED_MAX: usize = 5;

/// How the processes of one unit are recognised.
struct Owner {
    unit: String,
    service: Option<String>,
    /// The cgroup of the unit's commands and adopted daemons.
    own_cgroup: Option<PathBuf>,
    /// The cgroups that the last look has found.
    cgroups: Vec<PathBuf>,
}

impl Owner {
    fn has(&self, groups: &Cgroups) -> bool {
        let mut directories = self.cgroups.iter().chain(&self.own_cgroup);
        self.service.as_ref().is_some_and(|service| groups.contains(service))
            || directories.any(|directory| groups.is_within(directory))
    }
}

pub(crate) struct Recorder {
    members: Vec<Member>,
    /// One for each member. The thread that reads the opens shares them.
    owners: Arc<Mutex<Vec<Owner>>>,
    cluster: Arc<ClusterView>,
    scope: Scope,
    file: PathBuf,
}

/// The state of one period as the active node.
struct Recording {
    opens: io::Result<Arc<Opens>>,
    list: List,
    /// The opens of containers that belonged to no unit in the last round. Docker may have been starting them.
    unassigned: Batch,
    /// The data that the last look has found inside each unit's containers.
    inner_data: BTreeMap<String, BTreeSet<PathBuf>>,
    look_at_ms: u64,
    has_looked: bool,
    problems: Vec<Problem>,
}

impl Recorder {
    pub(crate) fn new(config: &Config, units: &UnitSet) -> Arc<Self> {
        let owner = |member: &Member| Owner {
            unit: member.config.name.clone(),
            service: match &member.config.control {
                UnitControl::Systemd { unit } => Some(unit.clone()),
                _ => None,
            },
            own_cgroup: units_cgroup(&config.socket).map(|all| all.join(&member.config.name)),
            cgroups: Vec::new(),
        };
        Arc::new(Self {
            owners: Arc::new(Mutex::new(units.members.iter().map(owner).collect())),
            members: units.members.clone(),
            cluster: units.cluster.clone(),
            scope: Scope::new(config, &units.configs()),
            file: sightings_file(&config.socket),
        })
    }

    /// Calls `report` in each round, with the problems and the number of the last recheck that the list has followed.
    pub(crate) async fn run(self: Arc<Self>, report: impl Fn(Vec<Problem>, u64)) {
        let mut role_states = self.cluster.role_states();
        let mut rechecks = self.cluster.rechecks();
        let mut recording: Option<Recording> = None;
        loop {
            let recheck = *rechecks.borrow_and_update();
            let has_role = role_states.borrow_and_update().has_role && !self.members.is_empty();
            let this = self.clone();
            recording = match recording.filter(|_| has_role) {
                Some(recording) => self.round(recording).await,
                None if has_role => spawn_blocking(move || this.begin()).await.ok(),
                None => None,
            };
            let problems = recording.iter().flat_map(|recording| recording.problems.clone());
            report(problems.collect(), recheck);
            tokio::select! {
                () = tokio::time::sleep(EVERY), if has_role => {}
                _ = rechecks.changed() => {}
                _ = role_states.changed() => {}
            }
        }
    }

    fn begin(&self) -> Recording {
        let owners = self.owners.clone();
        let has_containers = self.members.iter().any(|member| member.runner.compose().is_some());
        let is_wanted = move |groups: &Cgroups| {
            (has_containers && groups.container().is_some()) || owners.lock().iter().any(|owner| owner.has(groups))
        };
        let opens = Opens::start(Box::new(is_wanted)).and_then(|opens| {
            let table = mounts::own()?;
            for mount in table.iter().filter(|mount| self.is_disk(mount)) {
                let watched = opens.watch(mount);
                // Another mount may cover this one, or it may just have been unmounted.
                if mount.point == Path::new("/") {
                    watched?;
                }
            }
            Ok(opens)
        });
        Recording {
            opens,
            list: List::load(self.file.clone(), self.scope.clone()),
            unassigned: Batch::new(),
            inner_data: BTreeMap::new(),
            look_at_ms: 0,
            has_looked: false,
            problems: Vec::new(),
        }
    }

    fn is_disk(&self, mount: &Mount) -> bool {
        let has_disk = mount.source.starts_with("/dev/") || mount.kind == "zfs";
        mount.point == Path::new("/")
            || (has_disk && mount.is_local() && !is_temporary(&mount.point) && self.scope.contains(&mount.point))
    }

    /// Adds the new opens to the list. Returns `None` after a panic.
    async fn round(self: &Arc<Self>, mut recording: Recording) -> Option<Recording> {
        let batch = recording.opens.iter().flat_map(|opens| opens.take());
        let mut batch: Batch = batch.collect();
        // A new file is looked at first, because it must not be copied to the standbys if it is being written.
        let has_new = batch
            .iter()
            .any(|((_, path), usage)| recording.list.is_new(path, *usage));
        let looks = has_new || boottime_ms() >= recording.look_at_ms;
        if looks {
            for (index, member) in self.members.iter().enumerate() {
                let cgroups = member.runner.cgroups().await;
                self.owners.lock()[index].cgroups = cgroups;
                // systemd reads these for the service.
                if let UnitControl::Systemd { unit: service } = &member.config.control
                    && boottime_ms() >= recording.look_at_ms
                {
                    let files = Systemd::new(service).environment_files().await.into_iter();
                    let groups = Arc::new(Cgroups::parse(service));
                    batch.extend(
                        files
                            .filter(|file| file.is_absolute())
                            .map(|file| ((groups.clone(), file), Use::Read)),
                    );
                }
            }
        }
        let this = self.clone();
        let work = move || {
            this.add(&mut recording, batch, looks);
            recording
        };
        spawn_blocking(work).await.ok()
    }

    fn add(&self, recording: &mut Recording, batch: Batch, looks: bool) {
        let mut used: BTreeMap<PathBuf, (Use, String)> = BTreeMap::new();
        let mut note = |unit: &str, path: PathBuf, usage: Use| {
            let known = used.entry(path).or_insert_with(|| (usage, unit.to_owned()));
            if usage > known.0 {
                *known = (usage, unit.to_owned());
            }
        };
        let earlier = std::mem::take(&mut recording.unassigned);
        for (is_last_chance, opened) in [(true, earlier), (false, batch)] {
            for ((groups, path), usage) in opened {
                let owners = self.owners.lock();
                match owners.iter().find(|owner| owner.has(&groups)) {
                    Some(owner) => note(&owner.unit, path, usage),
                    None if is_last_chance => {}
                    None => drop(recording.unassigned.insert((groups, path), usage)),
                }
            }
        }
        let inner_data = if looks {
            self.look(recording, &mut note)
        } else {
            BTreeMap::new()
        };
        for (path, (usage, unit)) in used {
            recording.list.add(&unit, &path, usage);
        }
        if boottime_ms() >= recording.look_at_ms && looks {
            recording.look_at_ms = boottime_ms() + LOOK_EVERY_MS;
            self.review(recording, inner_data);
        }
        if let Err(error) = recording.list.save() {
            recording
                .problems
                .retain(|problem| problem.kind != Kind::FileCheckMissing);
            let advice = format!("Make {} writable.", escape::path(&self.file));
            recording.problems.push(check_missing(&error).advise(advice));
        }
    }

    /// Notes the files that the units have open, and returns the data inside their containers.
    fn look(
        &self,
        recording: &mut Recording,
        note: &mut dyn FnMut(&str, PathBuf, Use),
    ) -> BTreeMap<String, BTreeSet<PathBuf>> {
        let host = mounts::own().unwrap_or_default();
        // A disk that a job mounts for a while is not watched, because a waiting event would keep it from unmounting.
        let at_boot = mounts::points_at_boot().unwrap_or_default();
        for mount in host
            .iter()
            .filter(|mount| self.is_disk(mount) && at_boot.contains(&mount.point))
        {
            // The next look tries again.
            let _ = recording.opens.as_ref().map(|opens| opens.watch(mount));
        }
        let is_first = !std::mem::replace(&mut recording.has_looked, true);
        let mut inner_data: BTreeMap<String, BTreeSet<PathBuf>> = BTreeMap::new();
        for (index, member) in self.members.iter().enumerate() {
            let unit = &member.config;
            let cgroups = self.owners.lock()[index].cgroups.clone();
            let ids = cgroups.iter().flat_map(|directory| members_below(directory));
            for process in ids.map(Process::with_id) {
                let files = process.local_files(&host).into_iter();
                if member.runner.compose().is_some() {
                    let data = files.filter(|(file, usage)| *usage == Use::Data && !unit.accepts_local(file));
                    let data = data.filter(|_| unit.critical).map(|(file, _)| file);
                    inner_data.entry(unit.name.clone()).or_default().extend(data);
                    continue;
                }
                files.for_each(|(file, usage)| note(&unit.name, file, usage));
                if is_first {
                    let is_local = |file: &PathBuf| mounts::containing(file, &host).is_some_and(Mount::is_local);
                    let mapped = process.mapped_files().into_iter().filter(is_local);
                    mapped.for_each(|file| note(&unit.name, file, Use::Read));
                }
            }
        }
        inner_data
    }

    /// Updates the problems.
    fn review(&self, recording: &mut Recording, inner_data: BTreeMap<String, BTreeSet<PathBuf>>) {
        let on_host = recording.list.review();
        let earlier = std::mem::replace(&mut recording.inner_data, inner_data);
        recording.problems = Vec::from_iter(recording.opens.as_ref().err().map(check_missing));
        for member in &self.members {
            let unit = &member.config.name;
            // The check of a compose file reports the volumes that are not replicated.
            let problem = if member.runner.compose().is_some() {
                let files = earlier.get(unit).zip(recording.inner_data.get(unit));
                let advice = "Give that path a volume below the mount, or add it to the unit's `local_data`.";
                files
                    .and_then(|(earlier, present)| local_data(unit, " inside its containers", &(earlier & present)))
                    .map(|problem| problem.advise(advice))
            } else {
                on_host.get(unit).and_then(|files| local_data(unit, "", files))
            };
            recording.problems.extend(problem);
        }
    }
}

fn check_missing(error: &io::Error) -> Problem {
    let what = format!("the files that the PBX opens cannot be recorded, so a standby may lack some: {error}");
    Problem::new(Kind::FileCheckMissing, what)
}

fn local_data(unit: &str, place: &str, files: &BTreeSet<PathBuf>) -> Option<Problem> {
    let names: Vec<_> = examples(files).iter().take(NAMED_MAX).map(escape::path).collect();
    let list = words::list(&names);
    let what = format!("unit {unit} writes to files{place} that are not replicated, such as {list}");
    (!names.is_empty()).then(|| Problem::new(Kind::UnitLocalData, what).about(unit))
}
