//! Adapts the units of the Asterisk profile to FreePBX, which starts Asterisk itself and has a web interface.

use std::path::Path;

use anyhow::{Context as _, Result};
use holdfast_host::equipment::FREEPBX_SETTINGS;
use holdfast_host::services::{self, FREEPBX};

const WEB_SERVERS: [&str; 3] = ["apache2.service", "httpd.service", "nginx.service"];

pub fn is_installed() -> bool {
    Path::new(FREEPBX_SETTINGS).exists()
}

/// The settings end by loading `admin/bootstrap.php` from the web server's directory.
fn web_root(settings: &str) -> &str {
    let mut roots = settings
        .split(['\'', '"'])
        .filter_map(|text| text.strip_suffix("/admin/bootstrap.php"));
    roots
        .rfind(|root| root.starts_with('/'))
        .map_or("/var/www/html", |root| root.trim_end_matches('/'))
}

pub fn units(profile: &str) -> Result<String> {
    let settings = std::fs::read(FREEPBX_SETTINGS).with_context(|| format!("reading {FREEPBX_SETTINGS}"))?;
    let root = toml::Value::from(web_root(&String::from_utf8_lossy(&settings)));
    // fwconsole needs the web server's directory too, so that belongs to Asterisk's unit.
    let mut units = profile
        .replace(
            r#"binds = ["/etc/asterisk""#,
            &format!(r#"binds = [{root}, "/etc/asterisk""#),
        )
        .replace("compare = [", &format!("compare = [{FREEPBX_SETTINGS:?}, "));
    if services::exists(FREEPBX) {
        units = units.replace("asterisk.service", FREEPBX);
        units += "# fwconsole sets the owner of every file at a start, and waits for the calls at a stop.\n\
                  start_timeout_ms = 300000\nstop_timeout_ms = 90000\n\
                  # This allows a minute for `fwconsole restart`. safe_asterisk restarts an Asterisk that has crashed.\n\
                  health_failures = 30\n";
    }
    let is_stopped = |name: &&str| !services::properties(name, "ActiveState").is_ok_and(|state| state == ["active"]);
    if let Some(server) = WEB_SERVERS
        .into_iter()
        .filter(|name| services::exists(name))
        .min_by_key(is_stopped)
    {
        units += &format!("\n[[unit]]\nname = \"web\"\nsystemd = {server:?}\ncritical = false\n");
    }
    Ok(units)
}
