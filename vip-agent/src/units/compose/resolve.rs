//! Keeps the resolved compose file current. Resolving runs the Compose program, so a start avoids it if it can.

use std::fs;
use std::sync::Arc;
use std::time::Duration;

use super::project::Project;
use super::{Compose, lock};
use crate::clock;
use crate::error::{Error, Result};
use crate::units::spawn::off_runtime;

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
