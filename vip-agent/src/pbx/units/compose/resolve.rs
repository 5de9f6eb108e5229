//! Keeps the resolved compose file current. Resolving runs the Compose program, so a start avoids it if it can.

use std::fs;
use std::sync::Arc;
use std::time::Duration;

use super::container::{Container, of_service};
use super::project::Project;
use super::{Compose, lock};
use crate::clock;
use crate::error::{Error, Result};
use crate::pbx::units::spawn::off_runtime;

/// The keys that make Compose read further files, which are not watched.
const REFERENCES: [&str; 4] = ["env_file", "label_file", "extends", "include"];
const RESOLVE_EVERY: Duration = Duration::from_secs(300);

#[derive(PartialEq, Eq)]
pub(super) struct Inputs {
    file: Option<Vec<u8>>,
    variables: Option<Vec<u8>>,
    non_critical: Arc<Vec<String>>,
}

impl Compose {
    /// Resolves the file if it may have changed. `problems` reports an error.
    pub(crate) async fn refresh(&self) {
        if let Ok(inputs) = self.inputs().await {
            let _ = self.resolve(inputs, RESOLVE_EVERY).await;
        }
    }

    pub(super) async fn project_for_start(&self) -> Result<Arc<Project>> {
        let inputs = self.inputs().await?;
        let text = String::from_utf8_lossy(inputs.file.as_deref().unwrap_or_default());
        let age_max = if REFERENCES.iter().any(|key| text.contains(key)) {
            Duration::ZERO
        } else {
            Duration::MAX
        };
        self.resolve(inputs, age_max).await
    }

    /// Returns the project as it was started. Saving the file alone must not start or abandon a service.
    pub(super) fn supervised(&self) -> Result<Arc<Project>> {
        let Some(mut project) = self.started.borrow().clone() else {
            return self.known_project();
        };
        let non_critical = self.non_critical.get();
        for (name, service) in &mut project.services {
            service.critical = !non_critical.contains(name);
        }
        Ok(Arc::new(project))
    }

    /// Follows the file once the containers do, as after an upgrade with the vendor's script.
    pub(super) fn follow_file(&self, containers: &[Container]) {
        let Some(latest) = self.project() else { return };
        let runs = |name: &str| of_service(containers, name).any(|it| it.state.runs());
        self.started.send_if_modified(|started| {
            let follows = started.as_ref().is_none_or(|old| {
                let is_added =
                    |name: &String| old.services.contains_key(name) || of_service(containers, name).next().is_some();
                *old != *latest
                    && (old.name == latest.name
                        || containers.iter().any(|it| it.project == latest.name && it.state.runs()))
                    && latest.services.keys().all(is_added)
                    && old
                        .services
                        .keys()
                        .all(|name| latest.services.contains_key(name) || !runs(name))
            });
            if follows {
                *started = Some(Project::clone(&latest));
            }
            follows
        });
    }

    async fn inputs(&self) -> Result<Inputs> {
        let (file, non_critical) = (self.file.clone(), self.non_critical.get());
        // Compose reports a file that cannot be read.
        off_runtime(move || {
            Ok(Inputs {
                file: fs::read(&file).ok(),
                variables: fs::read(file.with_file_name(".env")).ok(),
                non_critical,
            })
        })
        .await
    }

    async fn resolve(&self, inputs: Inputs, age_max: Duration) -> Result<Arc<Project>> {
        let now = clock::now().boot;
        if lock(&self.resolved)
            .as_ref()
            .is_some_and(|(known, at)| *known == inputs && now.since(*at) < age_max)
        {
            return self.known_project();
        }
        let outcome = self.cli.resolve(&inputs.non_critical).await.map(Arc::new);
        let mut resolved = lock(&self.resolved);
        *lock(&self.file_error) = outcome.as_ref().err().map(Error::sentence);
        *resolved = outcome.is_ok().then_some((inputs, now));
        outcome.inspect(|project| *lock(&self.project) = Some(project.clone()))
    }
}
