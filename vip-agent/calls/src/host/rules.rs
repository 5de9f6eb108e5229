//! The packet rules. They are in iptables' table `security`, which comes after a firewall's own rules and which
//! firewalls leave alone. The loopback interface is exempt, because the rewritten packets reach Asterisk through it.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context as _, Result};
use holdfast_system::{Limit, Program};

use super::netfilter::NUMBER;
use crate::keeper::MARK;

const INWARD: &str = "HOLDFAST-CALLS-IN";
const TRANSFERS: &str = "HOLDFAST-CALLS-REFER";
const OUTWARD: &str = "HOLDFAST-CALLS-OUT";
/// This is for packets that may have no space before their Call-ID.
const COMPACT: &str = "HOLDFAST-CALLS-COMPACT";
const CHAINS: [&str; 4] = [INWARD, COMPACT, TRANSFERS, OUTWARD];
/// The kernel takes no longer pattern.
const PATTERN_BYTES_MAX: usize = 127;

fn iptables(name: &str) -> Program {
    let mut program = Program::new(name, Limit::Total(Duration::from_secs(10)));
    program.env("PATH", "/usr/sbin:/usr/bin:/sbin:/bin");
    program
}

pub(super) fn ensure_installed() -> Result<()> {
    let found = iptables("iptables").arg("--version").output();
    found
        .map(drop)
        .context("iptables does not run. Install the package iptables on each server")
}

/// Returns the match for a text anywhere in a packet. The faster algorithm `bm` would miss a text that a network card
/// has split between two buffers.
fn containing(text: &str) -> String {
    let tail = &text.as_bytes()[text.len().saturating_sub(PATTERN_BYTES_MAX)..];
    let hex: String = tail.iter().map(|byte| format!("{byte:02x}")).collect();
    format!("-m string --algo kmp --hex-string |{hex}|")
}

/// Returns the rules that lead to the chains, each with the name of its chain.
fn jumps(is_ipv6: bool) -> [(&'static str, String); 2] {
    let mut sip = format!("-p udp {} --icase", containing("SIP/2.0/UDP"));
    if is_ipv6 {
        // This matches each packet. Without connection tracking, the rules would see the fragments of a long message.
        sip += " -m conntrack --ctstate NEW,ESTABLISHED,RELATED,UNTRACKED,INVALID";
    }
    [
        (INWARD, format!("INPUT ! -i lo {sip} -j {INWARD}")),
        (OUTWARD, format!("OUTPUT ! -o lo {sip} -j {OUTWARD}")),
    ]
}

fn chains(call_ids: &BTreeSet<String>) -> String {
    let queue = format!("-j NFQUEUE --queue-num {NUMBER}");
    let copy = format!("-j NFLOG --nflog-group {NUMBER}");
    let mut text = CHAINS.map(|chain| format!(":{chain} - [0:0]\n")).concat();
    // Without a bypass, the packets of a restored call are dropped while the program restarts, and are then repeated.
    text += &format!(
        "-A {OUTWARD} {} {queue}\n-A {OUTWARD} {copy}\n",
        containing(&format!("sip:{MARK}"))
    );
    for call_id in call_ids {
        // The character before it keeps a Call-ID from matching a longer one.
        for (chain, before) in [(INWARD, ' '), (COMPACT, ':')] {
            text += &format!("-A {chain} {} {queue}\n", containing(&format!("{before}{call_id}\r\n")));
        }
        text += &format!(
            "-A {TRANSFERS} {} --icase {queue} --queue-bypass\n",
            containing(&in_transfer(call_id))
        );
    }
    let unspaced = containing("Call-ID: ").replace("--hex-string", "! --hex-string");
    text += &format!("-A {INWARD} {unspaced} --icase -j {COMPACT}\n");
    text + &format!(
        "-A {INWARD} {} --icase -j {TRANSFERS}\n-A {INWARD} {copy}\n",
        containing("Replaces=")
    )
}

/// Returns how the target of a transfer begins to name a dialog. Phones differ in which characters they escape.
fn in_transfer(call_id: &str) -> String {
    let is_plain = |character: char| character.is_ascii_alphanumeric() || "-_.".contains(character);
    let rest = call_id.trim_start_matches(is_plain);
    let escape = if rest.is_empty() || rest.starts_with('@') {
        "%"
    } else {
        ""
    };
    format!("Replaces={}{escape}", &call_id[..call_id.len() - rest.len()])
}

/// The rules of one address family.
pub(super) struct Rules {
    is_ipv6: bool,
    program: &'static str,
    call_ids: BTreeSet<String>,
    /// How iptables has listed the rules after their installation.
    listed: Option<String>,
}

impl Rules {
    pub(super) fn new(is_ipv6: bool) -> Self {
        let program = if is_ipv6 { "ip6tables" } else { "iptables" };
        Self {
            is_ipv6,
            program,
            call_ids: BTreeSet::new(),
            listed: None,
        }
    }

    fn list(&self) -> Result<String> {
        let all = iptables(self.program)
            .args(["--wait", "--table", "security", "--list-rules"])
            .output()?;
        Ok(all
            .split_inclusive('\n')
            .filter(|line| line.contains("HOLDFAST-CALLS"))
            .collect())
    }

    fn restore(&self, lines: &str) -> Result<()> {
        let mut program = iptables(&format!("{}-restore", self.program));
        program
            .args(["--wait", "--noflush"])
            .input(format!("*security\n{lines}COMMIT\n").into());
        Ok(program.output().map(drop)?)
    }

    /// Makes the rules divert these dialogs, also if somebody has removed them.
    pub(super) fn ensure(&mut self, call_ids: BTreeSet<String>) -> Result<()> {
        let present = self.list()?;
        let is_intact = self.listed.as_ref() == Some(&present);
        if is_intact && call_ids == self.call_ids {
            return Ok(());
        }
        if self.listed.take().is_some() && !is_intact {
            tracing::warn!("another program has removed the packet rules; adding them again");
        }
        let missing = jumps(self.is_ipv6)
            .into_iter()
            .filter(|(chain, _)| !present.contains(&format!("-j {chain}")));
        self.restore(&(chains(&call_ids) + &missing.map(|(_, rule)| format!("-A {rule}\n")).collect::<String>()))?;
        self.listed = Some(self.list()?);
        self.call_ids = call_ids;
        Ok(())
    }

    pub(super) fn remove(&self) -> Result<()> {
        let jumps = jumps(self.is_ipv6).map(|(_, rule)| format!("-D {rule}\n")).concat();
        let [flush, delete] = ["-F", "-X"].map(|verb| CHAINS.map(|chain| format!("{verb} {chain}\n")).concat());
        self.restore(&(jumps + &flush + &delete))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_pattern_for_transfers_has_all_that_no_phone_escapes() {
        assert_eq!(in_transfer("0_111@10.0.0.7"), "Replaces=0_111%");
        assert_eq!(in_transfer("ab+cd"), "Replaces=ab");
    }
}
