//! Gives the IPv4 traffic of containers on a bridge network the VIP as its source.
//!
//! Masquerading ignores a route's source address, so an nftables rule translates that traffic first. The rule matches
//! the realm of the VIP's routes, a tag that nftables calls `rt classid`. The kernel deletes those routes with the VIP.
//! The rule therefore has no effect on a node without the VIP, even if the agent is dead, and can stay in place on
//! every node.

use std::time::Duration;

use crate::netlink::{Survey, dump, realm};
use crate::pbx::probes::run;
use crate::pbx::units::Environment;

const TABLE: &str = "holdfast";
const NFT_WITHIN: Duration = Duration::from_secs(5);
/// After a failure, the same rules are tried again only after this many calls of `repair`.
const BACKOFF: u32 = 10;

#[derive(Default)]
pub(super) struct ContainerSource {
    /// The rules that were last loaded or tried.
    rules: Vec<String>,
    error: Option<String>,
    /// How many calls of `repair` remain until the rules are tried again after a failure.
    skip: u32,
}

impl ContainerSource {
    /// Loads the rules if they are needed and missing. Returns why running containers have to do without them.
    pub(super) async fn repair(&mut self, survey: &Survey) -> Option<String> {
        // A NAT rule turns on connection tracking, which a machine without containers should not pay for.
        let forwards = || std::fs::read("/proc/sys/net/ipv4/ip_forward").is_ok_and(|setting| setting != b"0\n");
        let rules = rules(survey);
        if rules.is_empty() || survey.container_interfaces.is_empty() || !forwards() {
            return None;
        }
        self.skip = self.skip.saturating_sub(1);
        let may_be_missing = || self.error.is_some() || count_loaded() != Some(rules.len());
        if rules != self.rules || (self.skip == 0 && may_be_missing()) {
            let script = format!(
                "add table ip {TABLE}; delete table ip {TABLE}; table ip {TABLE} {{ chain container_source {{ \
                 type nat hook postrouting priority 99; {} }}; }}",
                rules.concat()
            );
            let loaded = run(&["nft".to_owned(), script], &Environment::default(), NFT_WITHIN).await;
            self.skip = if loaded.is_ok() { 0 } else { BACKOFF };
            self.rules = rules;
            self.error = loaded.err().map(|error| error.sentence());
        }
        self.error
            .clone()
            .filter(|_| survey.container_interfaces.iter().any(|interface| interface.has_link))
    }
}

/// Returns a rule for each IPv4 VIP. It matches what arrives on a bridge or veth interface that is not a VIP's own.
fn rules(survey: &Survey) -> Vec<String> {
    let others: String = survey
        .vip_interfaces
        .iter()
        .map(|index| format!("meta iif != {index} "))
        .collect();
    let vips = survey
        .routes
        .vips
        .iter()
        .enumerate()
        .filter(|(_, (vip, _))| vip.is_ipv4());
    vips.map(|(position, (vip, _))| {
        format!(
            r#"meta iifkind {{ "bridge", "veth" }} {others}rt classid {} snat to {vip};"#,
            realm(position)
        )
    })
    .collect()
}

/// Returns the number of rules in the table. It asks the kernel directly, because starting `nft` every second would be
/// expensive.
fn count_loaded() -> Option<usize> {
    const GET_RULE: u16 = (libc::NFNL_SUBSYS_NFTABLES << 8 | libc::NFT_MSG_GETRULE) as u16;
    const NFTA_RULE_TABLE: u16 = 1;
    // The request is a `struct nfgenmsg` and one attribute with the table's name.
    let mut request = vec![libc::NFPROTO_IPV4 as u8, 0, 0, 0];
    request.extend([(4 + TABLE.len() as u16).to_ne_bytes(), NFTA_RULE_TABLE.to_ne_bytes()].concat());
    request.extend(TABLE.as_bytes());
    let mut count = 0;
    dump(libc::NETLINK_NETFILTER, GET_RULE, &request, |_| count += 1).ok()?;
    Some(count)
}
