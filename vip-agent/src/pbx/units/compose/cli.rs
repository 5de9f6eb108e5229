//! The Compose program. It is run only for what needs the compose file, and never to stop or kill.

use std::path::Path;
use std::sync::Mutex;
use std::time::Duration;

use holdfast_config::Compose;
use holdfast_system::docker;

use super::lock;
use super::project::{Project, directory_name};
use crate::error::{Error, Result};
use crate::pbx::probes::{output_of, run};
use crate::pbx::units::Environment;
use crate::pbx::units::spawn::off_runtime;

const RESOLVE_WITHIN: Duration = Duration::from_secs(30);

pub(super) struct Cli {
    compose: Compose,
    environment: Environment,
    /// The Compose command, once it has been found.
    program: Mutex<Option<&'static [&'static str]>>,
}

impl Cli {
    pub(super) fn new(compose: &Compose, environment: Environment, socket: Option<&Path>) -> Self {
        let environment = environment.with("PWD", compose.directory().display());
        Self {
            compose: compose.clone(),
            environment: match socket {
                Some(socket) => environment.with("DOCKER_HOST", format!("unix://{}", socket.display())),
                None => environment,
            },
            program: Mutex::default(),
        }
    }

    /// Returns the project, and the text that Compose has printed for it.
    pub(super) async fn resolve(&self, non_critical: &[String]) -> Result<(Project, String)> {
        let Compose { file, project, .. } = &self.compose;
        let words = self.words(project.as_deref(), ["config"]).await?;
        let text = output_of(&words, &self.environment, RESOLVE_WITHIN).await;
        // The program may have been replaced by the other one.
        let text = text.inspect_err(|_| *lock(&self.program) = None)?;
        let name = project.clone().unwrap_or_else(|| directory_name(file));
        let project = Project::parse(&text, &name, non_critical).map_err(|why| Error::Unhealthy {
            what: format!("reading {}: {why}", file.display()),
        })?;
        Ok((project, text))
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
        let compose = self.compose.clone();
        let files = off_runtime(move || Ok(compose.files())).await?;
        let files = Vec::from_iter(files.iter().map(|file| file.to_string_lossy()));
        let mut words = self.program().await?.to_vec();
        words.extend(files.iter().flat_map(|file| ["--file", file]));
        words.extend(project.into_iter().flat_map(|name| ["--project-name", name]));
        words.extend(arguments.as_ref());
        Ok(words.into_iter().map(str::to_owned).collect())
    }

    async fn program(&self) -> Result<&'static [&'static str]> {
        if let Some(program) = *lock(&self.program) {
            return Ok(program);
        }
        let find = || {
            docker::Compose::find().map_err(|error| Error::Unhealthy {
                what: error.to_string(),
            })
        };
        let found = off_runtime(find).await?;
        Ok(*lock(&self.program).insert(found.words))
    }
}
