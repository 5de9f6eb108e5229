//! The packet rules. They are in iptables' table `security`, which comes after a firewall's own rules and which
//! firewalls leave alone. The loopback interface is exempt, because the rewritten packets reach Asterisk through it.
//! One rule is in the table `raw`, which comes first, because a firewall may refuse packets to the marker's port.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, Result};
use holdfast_system::{Limit, Program};

use super::netfilter::NUMBER;
use crate::keeper::{DISCARD_PORT, MARK};

const INWARD: &str = "HOLDFAST-CALLS-IN";
const TRANSFERS: &str = "HOLDFAST-CALLS-REFER";
const OUTWARD: &str = "HOLDFAST-CALLS-OUT";
/// This is for packets that may have no space before their Call-ID.
const COMPACT: &str = "HOLDFAST-CALLS-COMPACT";
/// A longer wait for the lock would fail the program's probe.
const WAIT: &str = "--wait=1";
const CHAINS: [&str; 4] = [INWARD, COMPACT, TRANSFERS, OUTWARD];
/// The kernel takes no longer pattern.
const PATTERN_BYTES_MAX: usize = 127;

/// Returns the variant of iptables that leaves the server's firewall intact.
///
/// `nft` lists the rules of iptables-nft but cannot load a match for a text, so a firewall that was saved together with
/// them would be lost at the next boot. It does not see those of iptables-legacy. But while legacy tables exist,
/// `iptables-save` prints a warning, which FreePBX's firewall takes for a part of a rule.
fn program(is_ipv6: bool) -> String {
    let family = if is_ipv6 { "ip6tables" } else { "iptables" };
    let has_freepbx = Path::new("/etc/freepbx.conf").exists();
    format!("{family}{}", if has_freepbx { "" } else { "-legacy" })
}

fn iptables(name: &str) -> Program {
    let mut program = Program::new(name, Limit::Total(Duration::from_secs(10)));
    program.env("PATH", "/usr/sbin:/usr/bin:/sbin:/bin");
    program
}

pub(super) fn ensure_installed() -> Result<()> {
    let listed = Rules::all(false).iter().try_for_each(|rules| rules.list().map(drop));
    listed.context("iptables does not work. Install the package iptables on each server")
}

/// Returns the match for a text anywhere in a packet. The faster algorithm `bm` would miss a text that a network card
/// has split between two buffers.
fn containing(text: &str) -> String {
    let tail = &text.as_bytes()[text.len().saturating_sub(PATTERN_BYTES_MAX)..];
    let hex: String = tail.iter().map(|byte| format!("{byte:02x}")).collect();
    format!("-m string --algo kmp --hex-string |{hex}|")
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Table {
    Raw,
    Security,
}

/// Returns the rules that lead to the chains, each with the name of its chain.
fn jumps(table: Table, is_ipv6: bool) -> Vec<(&'static str, String)> {
    if table == Table::Raw {
        return vec![(
            OUTWARD,
            format!("OUTPUT ! -o lo -p udp --dport {DISCARD_PORT} -j {OUTWARD}"),
        )];
    }
    let mut sip = format!("-p udp {} --icase", containing("SIP/2.0/UDP"));
    if is_ipv6 {
        // This matches each packet. Without connection tracking, the rules would see the fragments of a long message.
        sip += " -m conntrack --ctstate NEW,ESTABLISHED,RELATED,UNTRACKED,INVALID";
    }
    vec![
        (INWARD, format!("INPUT ! -i lo {sip} -j {INWARD}")),
        (OUTWARD, format!("OUTPUT ! -o lo {sip} -j {OUTWARD}")),
    ]
}

fn chains(table: Table, call_ids: &BTreeSet<String>) -> String {
    let queue = format!("-j NFQUEUE --queue-num {NUMBER}");
    let copy = format!("-j NFLOG --nflog-group {NUMBER}");
    let marked = format!("-A {OUTWARD} {} {queue}\n", containing(&format!("sip:{MARK}")));
    if table == Table::Raw {
        return format!(":{OUTWARD} - [0:0]\n{marked}");
    }
    let mut text = CHAINS.map(|chain| format!(":{chain} - [0:0]\n")).concat();
    // Without a bypass, the packets of a restored call are dropped while the program restarts, and are then repeated.
    text += &format!("{marked}-A {OUTWARD} {copy}\n");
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
    let unspaced = containing("\nCall-ID: ").replace("--hex-string", "! --hex-string");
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

/// The rules of one address family in one table.
pub(super) struct Rules {
    table: Table,
    is_ipv6: bool,
    program: String,
    call_ids: BTreeSet<String>,
    /// How iptables has listed the rules after their installation.
    listed: Option<String>,
}

impl Rules {
    pub(super) fn all(is_ipv6: bool) -> [Self; 2] {
        [Table::Security, Table::Raw].map(|table| Self {
            table,
            is_ipv6,
            program: program(is_ipv6),
            call_ids: BTreeSet::new(),
            listed: None,
        })
    }

    fn table_name(&self) -> &'static str {
        if self.table == Table::Raw { "raw" } else { "security" }
    }

    fn list(&self) -> Result<String> {
        let all = iptables(&self.program)
            .args([WAIT, "--table", self.table_name(), "--list-rules"])
            .output()?;
        Ok(all
            .split_inclusive('\n')
            .filter(|line| line.contains("HOLDFAST-CALLS"))
            .collect())
    }

    fn restore(&self, lines: &str) -> Result<()> {
        let mut program = iptables(&format!("{}-restore", self.program));
        program
            .args([WAIT, "--noflush"])
            .input(format!("*{}\n{lines}COMMIT\n", self.table_name()).into());
        Ok(program.output().map(drop)?)
    }

    /// Makes the rules divert these dialogs, also if somebody has removed them.
    pub(super) fn ensure(&mut self, call_ids: BTreeSet<String>) -> Result<()> {
        let present = self.list()?;
        let is_intact = self.listed.as_ref() == Some(&present);
        if is_intact && (call_ids == self.call_ids || self.table == Table::Raw) {
            return Ok(());
        }
        if self.listed.take().is_some() && !is_intact {
            tracing::warn!("another program has removed the packet rules; adding them again");
        }
        let missing = jumps(self.table, self.is_ipv6)
            .into_iter()
            .filter(|(chain, _)| !present.contains(&format!("-j {chain}")));
        let added = String::from_iter(missing.map(|(_, rule)| format!("-A {rule}\n")));
        self.restore(&(chains(self.table, &call_ids) + &added))?;
        self.listed = Some(self.list()?);
        self.call_ids = call_ids;
        Ok(())
    }

    /// Removes the rules that are there. A firewall may have flushed them, or have added a saved copy.
    pub(super) fn remove(&self) -> Result<()> {
        let present = self.list()?;
        let steps = [
            ("-A INPUT", "-D INPUT"),
            ("-A OUTPUT", "-D OUTPUT"),
            ("-N", "-F"),
            ("-N", "-X"),
        ];
        let lines = steps.iter().flat_map(|(listed, undone)| {
            let rules = present.lines().filter_map(move |line| line.strip_prefix(listed));
            rules.map(move |rest| format!("{undone}{rest}\n"))
        });
        self.restore(&String::from_iter(lines))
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
