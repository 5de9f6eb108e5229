//! `holdfast config validate`: reports every error in a file, and warns about what cannot work on this machine.

use std::path::Path;

use holdfast_cluster::error::Result;
use holdfast_cluster::terminal::output;
use holdfast_config::tls_files::first_end;
use holdfast_config::{Config, Review, Severity};
use holdfast_health::status::words::count;
use holdfast_system::escape;

use crate::server::{exposure, preflight};

/// Prints the findings to standard error and the verdict last. Returns whether the file is accepted.
pub fn report(file: &Path, is_strict: bool) -> Result<bool> {
    holdfast_cluster::terminal::signals::end_programs_with_command();
    let mut review = Review::of_file(file)?;
    preflight::check(&mut review);
    let name = escape::path(file);
    for difference in review_compose(&mut review) {
        output::complain(&format!("{name}: note: {}", escape::printable(&difference)));
    }
    for finding in review.findings() {
        output::complain(&format!("{name}:{finding}"));
    }
    // Security warnings do not affect the verdict, not even with --strict, because the configuration works.
    for what in exposure::find(&review) {
        output::complain(&format!("{name}: security warning: {what} {}", exposure::ADVICE));
    }
    if review.is_truncated() {
        output::complain(&format!("{name}: there may be more errors or warnings than these"));
    }
    let errors = review.count(Severity::Error);
    let warnings = review.count(Severity::Warning);
    let counted = count(warnings as u64, "warning");
    match review.config() {
        None => {
            let also = if warnings == 0 {
                String::new()
            } else {
                format!(" and {counted}")
            };
            output::complain(&format!("{name}: invalid: {}{also}", count(errors as u64, "error")));
        }
        Some(_) if is_strict && warnings > 0 => output::complain(&format!("{name}: refused by --strict: {counted}")),
        Some(config) => {
            let verdict = if warnings == 0 {
                "good".to_owned()
            } else {
                format!("valid, with {counted}")
            };
            output::print(&format!("{name}: {verdict}: {}\n", summary(config)))?;
            return Ok(true);
        }
    }
    Ok(false)
}

/// Warns about data outside the mount, and returns what Holdfast does differently from Compose.
fn review_compose(review: &mut Review) -> Vec<String> {
    let Some(config) = review.config().cloned() else {
        return Vec::new();
    };
    let mut differences = Vec::new();
    for (index, unit) in config.own_units().iter().enumerate() {
        let remarks = preflight::compose::remarks(&config, unit).unwrap_or_default();
        for location in &remarks.local_data {
            let message = format!(
                "a container writes to {location:?}, which is not replicated. Move it below the mount, or add it to local_data"
            );
            review.warn(&format!("unit[{index}].compose"), &message);
        }
        differences.extend(
            remarks
                .differences
                .iter()
                .map(|what| format!("in unit {}, {what}", unit.name)),
        );
    }
    differences
}

fn summary(config: &Config) -> String {
    let vips = config.vip.iter().flat_map(|vip| vip.addresses());
    let vips: Vec<String> = vips.map(|vip| format!("VIP {vip}")).collect();
    let vip = if vips.is_empty() {
        "no VIP".to_owned()
    } else {
        vips.join(", ")
    };
    let node = &config.cluster.nodes[config.this];
    let until = first_end(&config.tls).map_or(String::new(), |end| format!(", certificates until {}", end.day));
    format!(
        "node {} ({}) of cluster {}, {vip}, {}{until}",
        node.name,
        node.address,
        config.cluster.name,
        count(config.units.len() as u64, "PBX unit"),
    )
}
