//! The Compose program. It is run only for what needs the compose file, and never to stop or kill.

use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::time::Duration;

use holdfast_config::Compose;

use super::lock;
use super::project::{Project, directory_name};
use crate::error::{Error, Result};
use crate::pbx::probes::{output_of, run};
use crate::pbx::units::Environment;

const PROGRAMS: [&[&str]; 2] = [&["docker", "compose"], &["docker-compose"]];
const RESOLVE_WITHIN: Duration = Duration::from_secs(30);

pub(super) struct Cli {
    file: PathBuf,
    project: Option<String>,
    environment: Environment,
    /// The first of `PROGRAMS` that worked.
    program: Mutex<Option<&'static [&'static str]>>,
}

impl Cli {
    pub(super) fn new(compose: &Compose, environment: Environment, socket: Option<&Path>) -> Self {
        Self {
            file: compose.file.clone(),
            project: compose.project.clone(),
            environment: match socket {
                Some(socket) => environment.with("DOCKER_HOST", format!("unix://{}", socket.display())),
                None => environment,
            },
            program: Mutex::default(),
        }
    }

    pub(super) async fn resolve(&self, non_critical: &[String]) -> Result<Project> {
        let words = self.words(self.project.as_deref(), ["config"]).await?;
        let text = output_of(&words, &self.environment, RESOLVE_WITHIN).await;
        // The program may have been replaced by the other one.
        let text = text.inspect_err(|_| *lock(&self.program) = None)?;
        let name = self.project.clone().unwrap_or_else(|| directory_name(&self.file));
        Project::parse(&text, &name, non_critical).map_err(|why| Error::Unhealthy {
            what: format!("reading {}: {why}", self.file.display()),
        })
    }

    /// Runs `up` with these options for exactly these services, with a second file that overrides the first.
    pub(super) async fn up(
        &self,
        project: &Project,
        overrides: &Path,
        options: &[&str],
        services: &[&str],
        within: Duration,
    ) -> Result<()> {
        let overrides = overrides.to_string_lossy();
        let first = ["--file", &overrides, "up", "--no-deps"];
        let arguments = first.iter().chain(options).chain(services);
        let words = self
            .words(Some(&project.name), arguments.copied().collect::<Vec<_>>())
            .await?;
        run(&words, &self.environment, within).await
    }

    async fn words(&self, project: Option<&str>, arguments: impl AsRef<[&str]>) -> Result<Vec<String>> {
        let file = self.file.to_string_lossy();
        let mut words = self.program().await?.to_vec();
        words.extend(["--file", &file]);
        words.extend(project.into_iter().flat_map(|name| ["--project-name", name]));
        words.extend(arguments.as_ref());
        Ok(words.into_iter().map(str::to_owned).collect())
    }

    async fn program(&self) -> Result<&'static [&'static str]> {
        if let Some(program) = *lock(&self.program) {
            return Ok(program);
        }
        let mut failures = Vec::new();
        for program in PROGRAMS {
            let words: Vec<String> = program.iter().chain(&["version"]).map(|&word| word.into()).collect();
            match run(&words, &self.environment, RESOLVE_WITHIN).await {
                Ok(()) => return Ok(*lock(&self.program).insert(program)),
                Err(error) => failures.push(error.sentence()),
            }
        }
        Err(Error::Unhealthy {
            what: format!("Docker Compose is not installed ({})", failures.join("; ")),
        })
    }
}
