//! Checks that this machine has what the units, the VIP's commands and the alerts need.

use holdfast_config::preflight::{self, Checked};

use super::Machine;

impl Machine<'_> {
    fn report_all(&mut self, section: &str, checked: Checked) {
        for fault in checked.faults {
            self.report(&format!("{section}.{}", fault.key), Err(fault.message));
        }
    }

    pub(super) fn units(&mut self) {
        let config = self.config;
        if config.never_serves() {
            return;
        }
        for (index, unit) in config.units.iter().enumerate() {
            self.report_all(
                &format!("unit[{index}]"),
                preflight::unit(unit, &config.units, &config.mount.path),
            );
        }
        if let Some(vip) = &config.vip {
            self.report_all("vip", preflight::vip(vip, &config.mount.path));
        }
    }

    pub(super) fn monitoring(&mut self) {
        let monitoring = self.review.monitoring().clone();
        let mut checked = Checked::default();
        checked.command(
            "command",
            &monitoring.alerts.command.unwrap_or_default(),
            &self.config.mount.path,
        );
        self.report_all("alerts", checked);
        let webhook = monitoring.alerts.webhook.as_ref();
        let archive = self.config.recordings.archive.as_ref();
        let errors = [
            archive.and_then(|archive| archive.access_key().err()),
            archive.and_then(|archive| archive.authorities().err()),
            monitoring.web.as_ref().and_then(|web| web.credentials().err()),
            webhook.and_then(|webhook| webhook.token().err()),
            webhook.and_then(|webhook| webhook.authorities().err()),
        ];
        for error in errors.into_iter().flatten() {
            self.report(error.key, Err(format!("{:?}: {}", error.path, error.problem)));
        }
    }
}
