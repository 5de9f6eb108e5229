//! What `holdfast migrate` knows about the PBX and its data. `procedures::migrate` has the steps.
//!
//! A migration imports the PBX's directory and then *sets it aside* by renaming it. The *cut-over* is the part that
//! begins with the stop of the PBX. [`Facts::stage`] decides where a migration begins if no procedure has a record of
//! it. Nothing is imported once the old directory has been set aside, or into a cluster that has units.

pub(crate) mod certbot;
mod data;
pub(crate) mod left_behind;
pub(crate) mod old_pbx;
pub(crate) mod ownership;
pub(crate) mod probes;
pub(crate) mod projects;
pub(crate) mod users;

pub(crate) use data::Data;

/// What this node's disk and configuration show about the directory that is to be migrated.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Facts {
    /// The directory holds something other than Holdfast's mount.
    pub has_old_data: bool,
    /// The configuration has units, so the cluster runs a PBX.
    pub has_units: bool,
    /// This node's configuration has the directory as the mount path, a link or a bind.
    pub is_mount: bool,
}

/// The part of a migration that comes next.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Stage {
    /// The old directory is still the valid copy, and must be imported.
    Import,
    Finished,
}

impl Facts {
    /// Returns the stage, or why the directory cannot be migrated.
    pub(crate) fn stage(self) -> Result<Stage, &'static str> {
        match (self.has_units, self.has_old_data, self.is_mount) {
            (true, false, true) => Ok(Stage::Finished),
            (true, _, _) => Err("the cluster has units already. Use `holdfast migrate --add` to add a directory"),
            (false, true, false) => Ok(Stage::Import),
            (false, _, true) => Err("it is the cluster's mount path. Finish a migration on the node where it began"),
            (false, false, false) => {
                Err("it is missing or empty. Name the PBX's data directory, on the node that runs the PBX")
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_old_data_is_imported_and_only_into_a_cluster_without_units() {
        let mut facts = Facts::default();
        let mut after = |change: fn(&mut Facts)| {
            change(&mut facts);
            facts.stage().ok()
        };
        assert_eq!(after(|facts| facts.has_old_data = true), Some(Stage::Import));
        // The volume is not mounted after a reboot.
        assert_eq!(after(|facts| facts.has_old_data = false), None);
        assert_eq!(after(|facts| facts.is_mount = true), None);
        assert_eq!(after(|facts| facts.has_units = true), Some(Stage::Finished));
        assert_eq!(after(|facts| facts.has_old_data = true), None);
    }
}
