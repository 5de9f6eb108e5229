//! What is wrong with a compose unit's file or settings on this node.

use std::collections::BTreeSet;
use std::path::Path;

use holdfast_config::compose::review;
use holdfast_status::{Kind, words};

use super::{Compose, lock};
use crate::pbx::units::Problem;

impl Compose {
    /// This reads files and may block.
    pub(crate) fn problems(&self) -> Vec<Problem> {
        let (unit, file) = (&self.unit, self.config.file.display());
        let mut problems = Vec::from_iter(lock(&self.file_error).iter().map(|why| {
            Problem::misconfigured(
                format!("unit {unit} cannot be started on this node: {why}"),
                format!("Check that `docker compose --file {file} config` works here."),
            )
        }));
        let Some(project) = self.project() else { return problems };
        let services = Vec::from_iter(project.services.keys().map(String::as_str)).join(", ");
        let probed = Vec::from_iter(self.settings.get().probe_services.values().cloned());
        for (key, names) in [("non_critical", self.non_critical()), ("a probe", probed)] {
            problems.extend(
                names
                    .iter()
                    .filter(|name| !project.services.contains_key(*name))
                    .map(|name| {
                        Problem::misconfigured(
                            format!("{key} of unit {unit} names {name:?}, which is not a service in {file}"),
                            format!("Correct or remove the name. The services are {services}."),
                        )
                    }),
            );
        }
        if !self.cluster.is_active() {
            return problems;
        }
        if self
            .supervised()
            .is_ok_and(|old| old.services.keys().ne(project.services.keys()))
        {
            problems.push(Problem::misconfigured(
                format!("{file} has other services than unit {unit} was started with"),
                "Run `holdfast pbx restart` when there are no calls.",
            ));
        }
        problems.extend(self.unused_files());
        let text = lock(&self.resolved_text).clone();
        let remarks = review(
            &text,
            &self.settings.get(),
            self.binds.mount(),
            &self.binds.replicated(),
        );
        if !remarks.local_data.is_empty() {
            let places = words::list(&Vec::from_iter(remarks.local_data));
            problems.push(Problem::new(
                Kind::UnitLocalData,
                format!("unit {unit} keeps data outside the mount, in {places}"),
            ));
        }
        if !remarks.differences.is_empty() {
            problems.push(Problem::new(
                Kind::ComposeDiffers,
                format!("in unit {unit}, {}", remarks.differences.join("; ")),
            ));
        }
        problems
    }

    /// Reports the files with which somebody has started the services, and which Holdfast would leave out.
    fn unused_files(&self) -> Option<Problem> {
        let used = self.config.files();
        let is_unused = |file: &String| {
            let path = Path::new(file);
            !path.starts_with(&self.run) && used.iter().all(|it| it.file_name() != path.file_name())
        };
        let unused = BTreeSet::from_iter(lock(&self.roster).files().filter(is_unused));
        let what = format!(
            "unit {} was started with {}, which Holdfast does not use",
            self.unit,
            words::list(&Vec::from_iter(&unused))
        );
        let advice = "List all its files in COMPOSE_FILE, in the file .env next to the compose file.";
        (!unused.is_empty()).then(|| Problem::misconfigured(what, advice))
    }
}
