//! Everything that a compose unit needs besides Docker: the clock, the kernel, files and the Compose program.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use futures::FutureExt as _;
use futures::future::BoxFuture;
use holdfast_config::compose::review;
use holdfast_config::{Compose, preflight};
use holdfast_system::docker;
use vip_agent_core::{BootMs, Now};

use super::calls::{Answer, Call, Failure, Files, Processes, Up};
use super::cgroups::Cgroups;
use super::container::Container;
use super::owner::{Handover, Settings};
use super::project::{Project, directory_name};
use super::saved::Saved;
use crate::clock;
use crate::error::{Error, Result};
use crate::handoff;
use crate::pbx::probes::{output_of, run};
use crate::pbx::units::setting::Setting;
use crate::pbx::units::spawn::off_runtime;
use crate::pbx::units::{Environment, systemd};

const RESOLVE_WITHIN: Duration = Duration::from_secs(30);
/// The keys that make Compose read further files.
const REFERENCES: [&str; 4] = ["env_file", "label_file", "extends", "include"];

/// The machine on which the containers run. `Server` is the real one, and the simulation has its own. No method but
/// `call` may wait for a disk or a program.
pub(super) trait Host: Send + Sync {
    fn now(&self) -> Now;
    fn sleep_until(&self, at: BootMs) -> BoxFuture<'static, ()>;
    /// Answers `Call::ReadCgroups`.
    fn read_cgroups(&self, containers: &[(String, Option<i32>)]) -> BTreeMap<String, Processes>;
    /// Kills the processes of these containers without Docker.
    fn kill(&self, containers: &[String]);
    /// See `Compose::cgroups`.
    fn cgroups(&self, containers: &[String]) -> Option<Vec<PathBuf>>;
    /// Returns the state that the previous agent has left.
    fn inherited(&self) -> Handover;
    /// Saves the state for the next agent.
    fn hand_over(&self, handover: &Handover);
    /// Answers any call that is neither for Docker nor for the kernel.
    fn call(
        self: Arc<Self>,
        call: Call,
        settings: Arc<Settings>,
    ) -> BoxFuture<'static, std::result::Result<Answer, Failure>>;
}

/// The real machine. Each `Saved` field holds the part of the `Handover` that has its name.
pub(super) struct Server {
    environment: Environment,
    /// The Compose command, once it has been found.
    program: Setting<Option<&'static [&'static str]>>,
    cgroups: Cgroups,
    containers: Saved<Vec<Container>>,
    started: Saved<Project>,
    completed: Saved<BTreeSet<String>>,
    passive_since: Saved<u64>,
    handed_over: Setting<Option<Handover>>,
}

impl Host for Server {
    fn now(&self) -> Now {
        clock::now()
    }

    fn sleep_until(&self, at: BootMs) -> BoxFuture<'static, ()> {
        tokio::time::sleep(at.since(clock::now().boot)).boxed()
    }

    fn read_cgroups(&self, containers: &[(String, Option<i32>)]) -> BTreeMap<String, Processes> {
        self.cgroups.read_cgroups(containers)
    }

    fn kill(&self, containers: &[String]) {
        self.cgroups.kill(containers);
    }

    fn cgroups(&self, containers: &[String]) -> Option<Vec<PathBuf>> {
        self.cgroups.freezable(containers)
    }

    fn inherited(&self) -> Handover {
        Handover {
            containers: self.containers.get().map(Arc::from),
            started: self.started.get().map(Arc::new),
            completed: self.completed.get().unwrap_or_default(),
            passive_since: self.passive_since.get(),
        }
    }

    fn hand_over(&self, handover: &Handover) {
        if Option::as_ref(&self.handed_over.get()) != Some(handover) {
            self.passive_since.set(handover.passive_since);
            self.containers.set(handover.containers.as_deref().map(<[_]>::to_vec));
            self.started.set(handover.started.as_deref().cloned());
            self.completed.set(Some(handover.completed.clone()));
            self.cgroups.retain(handover.containers.as_deref().unwrap_or_default());
            self.handed_over.set(Some(handover.clone()));
        }
    }

    fn call(
        self: Arc<Self>,
        call: Call,
        settings: Arc<Settings>,
    ) -> BoxFuture<'static, std::result::Result<Answer, Failure>> {
        let answer = async move {
            match call {
                Call::IsShuttingDown => Ok(Answer::Flag(Some(
                    systemd::is_booted() && systemd::is_shutting_down().await,
                ))),
                Call::Exists(path) => off_runtime(move || Ok(Answer::Flag(Path::new(&path).try_exists().ok()))).await,
                Call::ReadFiles => off_runtime(move || Ok(Answer::Files(read_files(&settings.compose)))).await,
                Call::Review(text) => {
                    off_runtime(move || {
                        Ok(Answer::Remarks(review(
                            &text,
                            &settings.unit,
                            &settings.mount,
                            &settings.replicated,
                        )))
                    })
                    .await
                }
                Call::Resolve(_) => self.resolve(settings).await,
                Call::Up(up) => self.up(&settings, up).await.map(Answer::Done),
                Call::Docker(_) | Call::ReadCgroups(_) => unreachable!("the driver makes these calls"),
            }
        };
        answer
            .map(|result| result.map_err(|error| error.sentence().into()))
            .boxed()
    }
}

/// Resolves a site's own links, and stops where they lead to the replicated data, which a standby cannot read.
fn follow_links(path: &str, settings: &Settings) -> String {
    const LINKS_MAX: usize = 40;
    let mut done = PathBuf::new();
    let mut rest = PathBuf::from(path);
    let mut links = 0;
    while let Some(first) = rest.iter().next().map(PathBuf::from) {
        rest = rest.iter().skip(1).collect();
        let next = done.join(&first);
        if first == Path::new("..") {
            done.pop();
        } else if links < LINKS_MAX
            && !settings.is_replicated(&next)
            && let Ok(target) = next.read_link()
        {
            rest = target.join(rest);
            links += 1;
        } else {
            done = next;
        }
    }
    done.to_string_lossy().into_owned()
}

impl Server {
    /// Must be called inside a runtime.
    pub(super) fn new(unit: &str, config: &Compose, environment: Environment, run: &Path) -> Self {
        let environment = environment.with("PWD", config.directory().display());
        let file = |kind| run.join(format!("{unit}.{kind}"));
        Self {
            environment: match preflight::docker_socket(config) {
                Some(socket) => environment.with("DOCKER_HOST", format!("unix://{}", socket.display())),
                None => environment,
            },
            program: Setting::new(None),
            cgroups: Cgroups::default(),
            containers: Saved::open(file("containers")),
            started: Saved::open(file("project")),
            completed: Saved::open(file("completed")),
            passive_since: Saved::open(file("passive")),
            handed_over: Setting::new(None),
        }
    }

    /// Runs `docker compose config`, and parses its output.
    async fn resolve(&self, settings: Arc<Settings>) -> Result<Answer> {
        let config = &settings.compose;
        let words = self.command(config, config.project.as_deref(), &["config"]).await?;
        // Search for the program again after a failure, because `docker compose` may have replaced `docker-compose`, or
        // the other way round.
        let text = output_of(&words, &self.environment, RESOLVE_WITHIN)
            .await
            .inspect_err(|_| self.program.set(None))?;
        let name = config.project.clone().unwrap_or_else(|| directory_name(&config.file));
        let mut project = Project::parse(&text, &name)
            .map_err(|why| Error::unhealthy(format!("reading {}: {why}", config.file.display())))?;
        off_runtime(move || {
            for path in project
                .services
                .values_mut()
                .flat_map(|service| &mut service.opened_at_creation)
            {
                *path = follow_links(path, &settings);
            }
            Ok(Answer::Project((project.into(), text.into())))
        })
        .await
    }

    /// Writes the override file, and runs `docker compose up` with it.
    async fn up(&self, settings: &Settings, up: Up) -> Result<()> {
        let file = settings
            .run
            .join(format!("{}@{}.json", settings.unit.name, up.services[0]));
        let name = file.display().to_string();
        let doing = format!("writing {name}");
        off_runtime(move || handoff::replace(&file, &up.overrides).map_err(Error::io(doing))).await?;
        let mut arguments = vec!["--file", &name, "up", "--no-deps"];
        arguments.extend(if up.starts {
            ["--detach", "--no-recreate"]
        } else {
            ["--no-start", "--force-recreate"]
        });
        arguments.extend(up.services.iter().map(String::as_str));
        let words = self.command(&settings.compose, Some(&up.project), &arguments).await?;
        run(&words, &self.environment, settings.unit.start_timeout).await
    }

    /// Returns the command line that runs Compose with the unit's files and these arguments.
    async fn command(&self, config: &Compose, project: Option<&str>, arguments: &[&str]) -> Result<Vec<String>> {
        let config = config.clone();
        let known = *self.program.get();
        let (program, files) = off_runtime(move || {
            config.check_aliases().map_err(Error::unhealthy)?;
            let program = known.map_or_else(|| docker::Compose::find().map(|compose| compose.words), Ok);
            Ok((program.map_err(Error::unhealthy)?, config.files()))
        })
        .await?;
        self.program.set(Some(program));
        let mut words = program.to_vec();
        let files: Vec<_> = files.iter().map(|file| file.to_string_lossy()).collect();
        words.extend(files.iter().flat_map(|file| ["--file", file]));
        words.extend(project.into_iter().flat_map(|name| ["--project-name", name]));
        Ok(words.iter().chain(arguments).map(|word| (*word).to_owned()).collect())
    }
}

/// Reads and hashes the compose files and `.env`. A file that cannot be read counts as empty, because Compose reports
/// it.
fn read_files(config: &Compose) -> Files {
    let paths = [config.files(), vec![config.file.with_file_name(".env")]].concat();
    let contents: Vec<_> = paths.iter().map(|file| fs::read(file).unwrap_or_default()).collect();
    let hashes: Vec<_> = contents
        .iter()
        .flat_map(|bytes| *blake3::hash(bytes).as_bytes())
        .collect();
    let edited = |file: &PathBuf| file.metadata().ok()?.modified().ok()?.duration_since(UNIX_EPOCH).ok();
    Files {
        digest: blake3::hash(&hashes).to_hex()[..16].to_owned(),
        has_references: contents.iter().any(|bytes| {
            REFERENCES
                .iter()
                .any(|key| String::from_utf8_lossy(bytes).contains(key))
        }),
        edited_unix_ms: paths
            .iter()
            .filter_map(edited)
            .max()
            .map_or(0, |time| time.as_millis() as u64),
        paths,
    }
}
