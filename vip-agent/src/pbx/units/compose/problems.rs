//! What is wrong with a compose unit's file or settings on this node.

use std::collections::BTreeSet;
use std::path::Path;

use holdfast_config::compose::review;
use holdfast_status::internal::Fault;
use holdfast_status::{Kind, words};

use super::{Compose, lock};
use crate::pbx::units::misconfigured;

impl Compose {
    /// This reads files and may block.
    pub(crate) fn problems(&self) -> Vec<Fault> {
        let (unit, file) = (&self.unit, self.config.file.display());
        let mut problems = Vec::from_iter(lock(&self.file_error).iter().map(|why| {
            misconfigured(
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
                        misconfigured(
                            format!("{key} of unit {unit} names {name:?}, which is not a service in {file}"),
                            format!("Correct or remove the name. The services are {services}."),
                        )
                    }),
            );
        }
        problems.extend(lock(&self.wrong_volumes).iter().map(|name| misconfigured(
format!("Docker's volume {name} does not lead to the device that {file} names"),
format!("Save its contents, then run `docker compose --file {file} down` and `docker volume rm {name}` here."),
)));
        if !self.cluster.is_active() {
            return problems;
        }
        if self
            .supervised()
            .is_ok_and(|old| old.services.keys().ne(project.services.keys()))
        {
            problems.push(misconfigured(
                format!("{file} has other services than unit {unit} was started with"),
                "Run `holdfast pbx restart` when there are no calls.",
            ));
        }
        problems.extend(self.unused_files());
        let running = lock(&self.roster).running();
        let running = Vec::from_iter(running.filter_map(|it| Some((it.service?, it.id))));
        let is_known = |name| {
            project.services.contains_key(name) || self.supervised().is_ok_and(|it| it.services.contains_key(name))
        };
        problems.extend(running.iter().filter(|(name, _)| !is_known(name)).map(|(name, _)| misconfigured(
format!("the service {unit}/{name} runs, but Holdfast would not start it after a failover"),
"Add its profile to COMPOSE_PROFILES, in the file .env next to the compose file, or remove its container.",
)));
        let text = lock(&self.resolved_text).clone();
        let mut remarks = review(
            &text,
            &self.settings.get(),
            self.binds.mount(),
            &self.binds.replicated(),
        );
        for (service, id) in &running {
            let paths = lock(&self.details).get(id).map(|it| it.anonymous_volumes.clone());
            let locations = paths.into_iter().flatten().map(|path| format!("{service}:{path}"));
            remarks
                .local_data
                .extend(locations.filter(|it| !self.settings.get().local_data.contains(it)));
        }
        if !remarks.local_data.is_empty() {
            let locations = words::list(&Vec::from_iter(remarks.local_data));
            problems.push(Fault::alarm(
                Kind::UnitLocalData,
                format!("unit {unit} keeps data outside the mount, in {locations}"),
            ));
        }
        if !remarks.differences.is_empty() {
            problems.push(Fault::alarm(
                Kind::ComposeDiffers,
                format!("in unit {unit}, {}", remarks.differences.join("; ")),
            ));
        }
        problems
    }

    /// Reports the files with which somebody has started the services, and which Holdfast would leave out.
    fn unused_files(&self) -> Option<Fault> {
        let used = super::resolve::input_files(&self.config);
        let is_unused = |file: &String| {
            let path = Path::new(file);
            !path.starts_with(&self.run) && used.iter().all(|it| it.file_name() != path.file_name())
        };
        let unused = BTreeSet::from_iter(lock(&self.roster).running().flat_map(|it| it.files).filter(is_unused));
        let what = format!(
            "unit {} was started with {}, which Holdfast does not use",
            self.unit,
            words::list(&Vec::from_iter(&unused))
        );
        let advice = "Put its variables into the file .env next to the compose file. List all its compose files in \
                      COMPOSE_FILE there, and in the unit's `compare`.";
        (!unused.is_empty()).then(|| misconfigured(what, advice))
    }
}
