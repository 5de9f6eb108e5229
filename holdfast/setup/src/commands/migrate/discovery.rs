//! Adds to a migration what the PBX's own settings say about its directories and files.
//!
//! To *take in* a directory is to replicate it. `holdfast config update` uses this module too.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use anyhow::{Result, bail};
use holdfast_cluster::server::local_directories::binds;
use holdfast_cluster::server::services;
use holdfast_cluster::terminal::output::say;
use holdfast_cluster::terminal::question;
use holdfast_config::{ClassRule, Unit, UnitControl, edit};
use holdfast_system::directories::is_shared;
use holdfast_system::escape;

use crate::migrate::certbot::{self, CERTBOT};
use crate::migrate::ownership;
use crate::profile::{Directories, Profile};
use crate::server::databases;

/// The PBX whose settings are examined.
pub(crate) struct Discovery<'a> {
    pub(crate) units: Vec<Unit>,
    pub(crate) profile: Option<&'a Profile>,
    pub(crate) questions: Questions,
}

/// Whether the operator is asked about a directory that may belong to another program.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Questions {
    /// The question is always asked.
    Asked,
    /// `--yes` or `--dry-run` was given, so a script expects no question.
    OnlyAtTerminal,
    /// Nothing is asked and the directory is left out. `config update` uses this, because the question belongs to the
    /// migration.
    Declined,
}

impl Discovery<'_> {
    /// Returns the data directories of the databases among the units' services.
    fn databases(&self) -> impl Iterator<Item = PathBuf> {
        services::of(&self.units).flat_map(|service| databases::of_service(service).directories)
    }

    /// Returns the directories that are taken in besides the `named` ones.
    pub(crate) fn directories(&self, named: &[PathBuf]) -> Result<Vec<PathBuf>> {
        let of_settings = self.profile.map(Profile::directories).transpose()?.unwrap_or_default();
        let found: BTreeSet<PathBuf> = self.databases().chain(of_settings.replicated).collect();
        let is_of_pbx = self.ownership();
        let mut taken = named.to_vec();
        // A named directory may be a link to a volume.
        taken.extend(named.iter().flat_map(|path| path.canonicalize()));
        let known = taken.len();
        // The binds of the optional units are not among the named directories yet.
        taken.extend(binds(&self.units).into_iter().filter(|bind| !named.contains(bind)));
        // Refuse to replicate only a part of a database's directory.
        for database in self
            .databases()
            .filter(|path| !taken.iter().any(|above| path.starts_with(above)))
        {
            if let Some(inside) = taken.iter().find(|path| path.starts_with(&database)) {
                bail!(
                    "{} is inside the database's directory {}. Name that one instead. Nothing was changed",
                    escape::path(inside),
                    escape::path(&database)
                );
            }
        }
        // Take in each directory from the settings that is not handled yet and that a bind may cover.
        for directory in found {
            if !self.is_settled(&directory, &taken)
                && !is_shared(&directory)
                && (is_of_pbx(&directory) || self.ask(&directory)?)
            {
                taken.push(directory);
            }
        }
        let certbot = Path::new(CERTBOT);
        if !self.is_settled(certbot, &taken) && certbot::is_used(certbot, &taken) && self.ask_for_certbot()? {
            taken.push(certbot.to_owned());
        }
        Ok(taken.split_off(known))
    }

    /// Returns true if the directory overlaps one that is taken in, or if a unit accepts that it is local.
    fn is_settled(&self, directory: &Path, taken: &[PathBuf]) -> bool {
        taken
            .iter()
            .any(|path| directory.starts_with(path) || path.starts_with(directory))
            || self.units.iter().any(|unit| unit.accepts_local(directory))
    }

    /// Returns a function that tells whether a path may be taken in without a question.
    fn ownership(&self) -> impl Fn(&Path) -> bool {
        let places = self.profile.map(Profile::places).unwrap_or_default();
        let recognised = Profile::of_units(&self.units);
        let names = self.profile.or(recognised.as_ref()).map(Profile::users);
        let users = ownership::users(&self.units, &names.unwrap_or_default());
        move |path| ownership::is_of_pbx(path, &places, &users)
    }

    /// Adds the files that the profile names to the main unit's `requires` in the future configuration `text`.
    pub(crate) fn with_required_files(&self, file: &Path, text: &str) -> Result<String> {
        let future = holdfast_config::parse_without_keys(file, text)?;
        let replicated = crate::paths::replicated_directories(&future);
        let mut files = paths_in_settings(self.profile).files;
        files.retain(|path| {
            let is_listed = |unit: &Unit| unit.requires.contains(path) || unit.compare.contains(path);
            path.exists() && !self.is_settled(path, &replicated) && !future.units.iter().any(is_listed)
        });
        Ok(edit::with_paths(file, text, (self.main_unit(), "requires"), &files)?)
    }

    /// Returns the index of the last critical unit, or 0 if there is none.
    fn main_unit(&self) -> usize {
        self.units.iter().rposition(|unit| unit.critical).unwrap_or(0)
    }

    /// Asks whether to take in a directory that none of the PBX's users owns.
    fn ask(&self, directory: &Path) -> Result<bool> {
        if self.questions == Questions::Declined {
            return Ok(false);
        }
        let what = format!(
            "the PBX's settings name {}, which none of its users owns",
            escape::path(directory)
        );
        if self.questions == Questions::OnlyAtTerminal && !question::is_at_terminal() {
            bail!("{what}. Name it on the command line to take it in, or answer at a terminal. Nothing was changed");
        }
        say(&format!("WARNING: {what}."))?;
        question::confirm("Take it in? Its contents then move with the PBX.")
    }

    /// Asks whether to take in certbot's directory. If nobody can be asked, the answer is yes, because otherwise only
    /// this server would renew the certificate.
    fn ask_for_certbot(&self) -> Result<bool> {
        if self.questions == Questions::Declined || !question::is_at_terminal() {
            return Ok(true);
        }
        say("The PBX uses a certificate from certbot.")?;
        question::confirm(&format!("Take {CERTBOT} in, so that the active node renews it?"))
    }

    /// Returns the class `database` for each database's directory, and the classes that follow from the PBX's settings.
    pub(super) fn classes(&self) -> Vec<ClassRule> {
        let rule = |directory: PathBuf| ClassRule {
            path: directory.iter().skip(1).collect(),
            class: "database".to_owned(),
        };
        let found = paths_in_settings(self.profile);
        self.databases().map(rule).chain(found.classes).collect()
    }

    /// Extends the future configuration `text`. The databases' settings files, which all nodes must have in common, go
    /// into `compare`. The paths below a bind that each node keeps for itself go into `keep_local`.
    pub(super) fn complete(&self, file: &Path, mut text: String) -> Result<String> {
        let future = holdfast_config::parse_without_keys(file, &text)?;
        let bound = binds(&future.units);
        for (index, unit) in self.units.iter().enumerate() {
            let UnitControl::Systemd { unit: service } = &unit.control else {
                continue;
            };
            let mut settings = databases::of_service(service).settings;
            settings.retain(|file| !bound.iter().chain(&unit.compare).any(|path| file.starts_with(path)));
            for shared in &settings {
                let contents = String::from_utf8_lossy(&std::fs::read(shared)?).into_owned();
                if let Some(node) = future
                    .cluster
                    .nodes
                    .iter()
                    .find(|node| databases::names_address(&contents, node.address))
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
        let mut local = paths_in_settings(self.profile.or(recognised.as_ref())).local;
        local.retain(|path| bound.iter().any(|bind| path.starts_with(bind) && path != bind));
        Ok(edit::with_paths(file, &text, (self.main_unit(), "keep_local"), &local)?)
    }
}

/// Returns what the profile finds in the PBX's settings. An error is ignored, because `Discovery::directories` reports it.
fn paths_in_settings(profile: Option<&Profile>) -> Directories {
    let found = profile.and_then(|profile| profile.directories().ok());
    found.unwrap_or_default()
}
