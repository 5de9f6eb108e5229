//! Reports what is wrong with a Compose unit's file or settings on this node. It is a part of the periodic `survey`.
//! The parent module explains `Poll` and `Since`.

use std::collections::BTreeSet;
use std::path::Path;

use holdfast_config::compose::Remarks;
use holdfast_health::catalog::{Finding, Kind, Problem};
use holdfast_health::status::words;

use super::{Owner, Poll, Since, Step, catch_failure};
use crate::pbx::units::compose::calls::Call;
use crate::pbx::units::compose::container::Container;
use crate::pbx::units::compose::project::Project;
use crate::pbx::units::misconfigured;

impl Owner {
    /// Returns the faults of the file, of the service names in the settings, and of the volumes. On the active node, it
    /// also examines the containers that run.
    pub(super) fn problems(&mut self, step: &mut Step<'_>, since: Since) -> Poll<Vec<Problem>> {
        let (settings, unit, mut problems) = (step.settings, step.unit(), Vec::new());
        let file = settings.compose.file.display();
        if let Some(why) = &self.file.error {
            // A standby cannot read the file, or those that it refers to, if they are on the mount.
            let is_certain = !self.file.files.has_references && !settings.is_replicated(&settings.compose.file);
            let fault = misconfigured(
                format!("unit {unit} cannot be started on this node: {why}"),
                format!("Check that `docker compose --file {file} config` works here."),
            );
            problems
                .push(fault.with_finding((is_certain && settings.unit.critical).then_some(Finding::ProgramMissing)));
        }
        let Some(project) = self.file.project.clone() else {
            return Ok(problems);
        };
        let services = Vec::from_iter(project.services.keys().map(String::as_str)).join(", ");
        let named = settings.compose.non_critical.iter().map(|name| ("non_critical", name));
        let critical = settings.compose.critical_services.iter();
        let named = named.chain(critical.map(|name| ("critical_services", name)));
        let probed = settings.unit.probes.iter().flat_map(|probe| &probe.service);
        let named = named.chain(probed.map(|name| ("a probe", name)));
        for (key, name) in named.filter(|(_, name)| !project.services.contains_key(*name)) {
            let what = format!("{key} of unit {unit} names {name:?}, which is not a service in {file}");
            problems.push(misconfigured(
                what,
                format!("Correct or remove the name. The services are {services}."),
            ));
        }
        for volume in catch_failure(self.outdated_volumes(step, &project, since))?.unwrap_or_default() {
            let name = volume.name;
            let what = format!("Docker's volume {name} does not lead to the device that {file} names");
            let commands = format!("`docker compose --file {file} down` and `docker volume rm {name}`");
            problems.push(misconfigured(
                what,
                format!("Save its contents, then run {commands} here."),
            ));
        }
        if step.role_state.is_active {
            let listed = self.handover.containers.clone().unwrap_or_default();
            let running = Vec::from_iter(
                listed
                    .iter()
                    .filter(|container| container.state.runs())
                    .filter_map(|container| Some((container.service.as_ref()?, container))),
            );
            problems.extend(self.differences_from_start(step, &project, &running));
            problems.extend(self.remarks(step, &running, since)?);
        }
        Ok(problems)
    }

    /// Reports what runs differently from how Holdfast would start it.
    fn differences_from_start(
        &self,
        step: &Step<'_>,
        project: &Project,
        running: &[(&String, &Container)],
    ) -> Vec<Problem> {
        let (unit, file, mut problems) = (step.unit(), step.settings.compose.file.display(), Vec::new());
        let started = self.handover.started.as_deref().unwrap_or(project);
        if started.services.keys().ne(project.services.keys()) {
            let what = format!("{file} has other services than unit {unit} was started with");
            problems.push(misconfigured(
                what,
                "Run `holdfast pbx restart` when there are no calls.",
            ));
        }
        let is_unused = |file: &&String| {
            let path = Path::new(file);
            !path.starts_with(&step.settings.run)
                && self
                    .file
                    .files
                    .paths
                    .iter()
                    .all(|known| known.file_name() != path.file_name())
        };
        let unused = Vec::from_iter(BTreeSet::from_iter(
            running.iter().flat_map(|entry| &entry.1.files).filter(is_unused),
        ));
        if !unused.is_empty() {
            let what = format!(
                "unit {unit} was started with {}, which Holdfast does not use",
                words::list(&unused)
            );
            let advice = "Put its variables into the file .env next to the compose file. List all its compose files in \
                          COMPOSE_FILE there, and in the unit's `compare`.";
            problems.push(misconfigured(what, advice));
        }
        for (name, _) in running.iter().filter(|(name, _)| {
            [project, started]
                .iter()
                .all(|version| !version.services.contains_key(*name))
        }) {
            let what = format!("the service {unit}/{name} runs, but Holdfast would not start it after a failover");
            let advice = "Add its profile to COMPOSE_PROFILES, in the file .env next to the compose file, or remove its \
                          container.";
            problems.push(misconfigured(what, advice));
        }
        problems
    }

    /// Reports data that is kept outside the mount, and settings that Holdfast treats differently from Compose.
    fn remarks(&mut self, step: &mut Step<'_>, running: &[(&String, &Container)], since: Since) -> Poll<Vec<Problem>> {
        let mut remarks: Remarks = self
            .ledger
            .ask(step, Call::Review(self.file.text.clone()), since.number)?;
        for (service, container) in running {
            let details = self.last_details(step, &container.id);
            let locations = details
                .iter()
                .flat_map(|details| &details.anonymous_volumes)
                .map(|path| format!("{service}:{path}"));
            remarks
                .local_data
                .extend(locations.filter(|location| !step.settings.unit.local_data.contains(location)));
        }
        let (unit, mut problems) = (step.unit(), Vec::new());
        if !remarks.local_data.is_empty() {
            let locations = words::list(&Vec::from_iter(remarks.local_data));
            problems.push(Problem::new(
                Kind::UnitLocalData,
                format!("unit {unit} keeps data outside the mount, in {locations}"),
            ));
        }
        if !remarks.differences.is_empty() {
            problems.push(Problem::new(
                Kind::ComposeDiffers,
                format!("in unit {unit}, {}", remarks.differences.join("; ")),
            ));
        }
        Ok(problems)
    }
}
