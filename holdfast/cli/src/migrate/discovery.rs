//! Adds to a migration what the PBX's own settings say about its directories.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use anyhow::{Result, bail};
use holdfast_admin::internal::Profile;
use holdfast_admin::migrate::ownership;
use holdfast_config::{ClassRule, Unit, UnitControl, edit};
use holdfast_host::migration::binds;
use holdfast_host::{databases, services};

use crate::output::say;
use crate::{escape, question};

pub(super) struct Discovery<'a> {
    pub(super) units: Vec<Unit>,
    pub(super) profile: Option<&'a Profile>,
    /// `--yes` or `--dry-run` was given, so a script expects no question.
    pub(super) is_scripted: bool,
}

impl Discovery<'_> {
    fn databases(&self) -> impl Iterator<Item = PathBuf> {
        services::of(&self.units).flat_map(|service| databases::of_service(service).directories)
    }

    /// Returns the directories that are taken in besides the `named` ones.
    pub(super) fn directories(&self, named: &[PathBuf]) -> Result<Vec<PathBuf>> {
        let (mut found, mut places) = (BTreeSet::from_iter(self.databases()), Vec::new());
        if let Some(profile) = self.profile {
            found.extend(profile.directories()?.replicated);
            places = profile.places();
        }
        let recognised = Profile::of_units(&self.units);
        let users = self
            .profile
            .or(recognised.as_ref())
            .map(Profile::users)
            .unwrap_or_default();
        let (users, mut taken) = (ownership::users(&self.units, &users), named.to_vec());
        // A named directory may be a link to a volume.
        taken.extend(named.iter().flat_map(|it| it.canonicalize()));
        let known = taken.len();
        // Those of the optional units are not named yet.
        taken.extend(binds(&self.units).into_iter().filter(|it| !named.contains(it)));
        for database in self
            .databases()
            .filter(|it| !taken.iter().any(|above| it.starts_with(above)))
        {
            if let Some(inside) = taken.iter().find(|it| it.starts_with(&database)) {
                bail!(
                    "{} is inside the database's directory {}. Name that one instead. Nothing was changed",
                    escape::path(inside),
                    escape::path(&database)
                );
            }
        }
        for directory in found {
            let is_settled = taken
                .iter()
                .any(|it| directory.starts_with(it) || it.starts_with(&directory))
                || self.units.iter().any(|unit| unit.accepts_local(&directory));
            if !is_settled && (ownership::is_of_pbx(&directory, &places, &users) || self.ask(&directory)?) {
                taken.push(directory);
            }
        }
        Ok(taken.split_off(known))
    }

    fn ask(&self, directory: &Path) -> Result<bool> {
        let what = format!(
            "the PBX's settings name {}, which none of its users owns",
            escape::path(directory)
        );
        if self.is_scripted && !question::is_at_terminal() {
            bail!("{what}. Name it on the command line to take it in, or answer at a terminal. Nothing was changed");
        }
        say(&format!("WARNING: {what}."))?;
        question::confirm("Take it in? Its contents then move with the PBX.")
    }

    pub(super) fn classes(&self) -> Vec<ClassRule> {
        let rule = |directory: PathBuf| ClassRule {
            path: directory.iter().skip(1).collect(),
            class: "database".to_owned(),
        };
        // `directories` reports a failure.
        let found = self.profile.and_then(|it| it.directories().ok()).unwrap_or_default();
        self.databases().map(rule).chain(found.classes).collect()
    }

    /// Returns the future configuration with what the nodes must have in common, and what each keeps for itself.
    pub(super) fn complete(&self, file: &Path, mut text: String) -> Result<String> {
        let future = holdfast_config::parse_without_keys(file, &text)?;
        let bound = binds(&future.units);
        for (index, unit) in self.units.iter().enumerate() {
            let UnitControl::Systemd { unit: service } = &unit.control else {
                continue;
            };
            let mut settings = databases::of_service(service).settings;
            settings.retain(|file| !bound.iter().chain(&unit.compare).any(|it| file.starts_with(it)));
            for shared in &settings {
                let contents = String::from_utf8_lossy(&std::fs::read(shared)?).into_owned();
                if let Some(node) = future
                    .cluster
                    .nodes
                    .iter()
                    .find(|it| databases::names_address(&contents, it.address))
                {
                    bail!(
                        "{} sets the database's directory, so all servers need it, but it also has the address of {}. \
                         Move that line into a file of its own on each server. Nothing was changed",
                        escape::path(shared),
                        node.name
                    );
                }
            }
            text = edit::with_paths(file, &text, (index, "compare"), &settings)?;
        }
        let recognised = Profile::of_units(&self.units);
        let found = self
            .profile
            .or(recognised.as_ref())
            .and_then(|it| it.directories().ok());
        let mut local = found.unwrap_or_default().local;
        local.retain(|path| bound.iter().any(|it| path.starts_with(it) && path != it));
        let main = self.units.iter().rposition(|unit| unit.critical).unwrap_or(0);
        Ok(edit::with_paths(file, &text, (main, "keep_local"), &local)?)
    }
}
