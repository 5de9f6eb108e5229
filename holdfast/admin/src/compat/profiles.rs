//! Wrappers around the profiles of Asterisk and FreePBX.

pub mod asterisk {
    pub fn directories() -> anyhow::Result<Vec<std::path::PathBuf>> {
        Ok(crate::profile::Profile::load("asterisk")?.directories()?.replicated)
    }
}

pub mod freepbx {
    use holdfast_host::equipment::FREEPBX_SETTINGS;

    use crate::profile::units;

    pub fn is_installed() -> bool {
        std::path::Path::new(FREEPBX_SETTINGS).exists()
    }

    /// Leaves out the unit and the check that need the profile's files, which the caller does not install.
    pub fn units(profile: &str) -> anyhow::Result<String> {
        let script = include_str!("../../../../deploy/profiles/freepbx/web-directories.sh");
        let found = holdfast_host::output(&["sh", "-c", script])?;
        let binds = toml::Value::from(Vec::from_iter(
            found.lines().filter_map(|line| line.strip_prefix("default ")),
        ));
        let mut added: toml::Table = include_str!("../../../../deploy/profiles/freepbx/units.toml").parse()?;
        if let Some(tables) = added["unit"].as_array_mut() {
            tables.retain(|it| it.get("cluster_only").is_none());
            for table in tables.iter_mut().filter_map(toml::Value::as_table_mut) {
                table.remove("check_command");
            }
        }
        units::merge(
            [
                profile,
                &added.to_string(),
                &format!("[[unit]]\nname = \"asterisk\"\nbinds = {binds}"),
            ],
            &units::find_service,
        )
    }
}
