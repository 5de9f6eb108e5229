//! The long form of status: the verdict, the problems, and then the details.

use anstyle::{AnsiColor, Style};
use holdfast_health::catalog::{Problem, Severity};
use holdfast_health::status::backups::{AppendOnly, State as _, verified_unix_ms};
use holdfast_health::status::intended::is_intended;
use holdfast_health::status::serving::units_are_healthy;
use holdfast_health::status::snapshot::{is_readable, last_successes};
use holdfast_health::status::view::{Cluster, Node, phases};
use holdfast_health::status::{Assessment, Health, jobs, words};
use holdfast_proto::control::{ClusterStatus, Scrub};
use holdfast_system::clock::Clock;

use super::page::{Page, WIDTH};
use super::table;
use crate::role_events::phase_text;

/// The path at which the package installs the manual's list of problems.
const PROBLEMS_PAGE: &str = "/usr/share/holdfast/docs/problems.md";

const GREEN: Style = AnsiColor::Green.on_default();
const YELLOW: Style = AnsiColor::Yellow.on_default();
const RED: Style = AnsiColor::Red.on_default();
pub(super) const BOLD: Style = Style::new().bold();

/// Returns the status without colour.
pub fn text(status: &ClusterStatus, clock: &Clock) -> String {
    render(status, clock, false)
}

pub(super) fn render(status: &ClusterStatus, clock: &Clock, colour: bool) -> String {
    let cluster = Cluster::of(status);
    let assessment = holdfast_health::status::assess(status);
    let mut page = Page::new(colour, WIDTH);
    headline(&mut page, status, &assessment);
    problems(&mut page, &assessment.problems, clock);
    overview(&mut page, &cluster, clock);
    if let Some(calls) = cluster.calls() {
        let count = calls.count.map_or_else(
            || format!("unknown, because {}", calls.unknown_because),
            |count| count.to_string(),
        );
        page.line("", &format!("Calls: {count}"));
    }
    if let Some(order) = cluster.waiting() {
        let command = &order.value;
        let node = &order.node;
        let since = clock.at(order.unix_ms);
        page.line(
            "",
            &format!("`holdfast {command}` on {node} has been waiting for an idle PBX since {since}"),
        );
    }
    page.gap();
    for (number, line) in table::lines(&cluster).iter().enumerate() {
        page.styled("", line, if number == 0 { BOLD } else { Style::new() });
    }
    readiness(&mut page, &cluster, clock);
    if let Some(why) = holdfast_health::status::why_ready_is_not_enough(&cluster, &assessment) {
        page.line("  ", &why);
    }
    healthy_runs(&mut page, &cluster, clock);
    last_failover(&mut page, &cluster, clock);
    scrubs(&mut page, &cluster, clock);
    snapshots(&mut page, &cluster, clock);
    recordings(&mut page, &cluster, clock);
    software(&mut page, &cluster);
    page.finish()
}

pub(super) fn headline(page: &mut Page, status: &ClusterStatus, assessment: &Assessment) {
    let style = match assessment.health {
        Health::Ok => GREEN,
        Health::Degraded => YELLOW,
        Health::Critical => RED,
    };
    page.styled("", &holdfast_health::status::headline(status, assessment), style.bold());
}

fn problems(page: &mut Page, problems: &[Problem], clock: &Clock) {
    if problems.is_empty() {
        return page.line("", "Nothing needs attention.");
    }
    let (intended, faults): (Vec<_>, Vec<_>) = problems.iter().partition(|problem| is_intended(problem));
    for (title, problems) in [("Attention", &faults), ("Set by an operator", &intended)] {
        if !problems.is_empty() {
            page.gap();
            page.styled("", title, BOLD);
            for each in problems {
                problem(page, each, clock);
            }
        }
    }
    if !faults.is_empty() {
        page.line("  ", &format!("Look the ids up in {PROBLEMS_PAGE}"));
    }
}

/// Returns the prefix, the text and the style of a problem's first line.
pub(super) fn summary(problem: &Problem) -> (&'static str, String, Style) {
    let mark = match (is_intended(problem), problem.needs_action) {
        (true, _) => "  * ",
        (_, true) => "  ! ",
        (_, false) => "  - ",
    };
    let style = match problem.severity {
        Severity::Info => Style::new(),
        Severity::Warning => YELLOW,
        Severity::Critical => RED,
    };
    (mark, format!("[{}] {}", problem.id(), problem.summary), style)
}

pub(super) fn problem(page: &mut Page, problem: &Problem, clock: &Clock) {
    let (mark, text, style) = summary(problem);
    page.styled(mark, &text, style);
    let since = match problem.since {
        0 => String::new(),
        since => format!("Since {}. ", clock.at(since)),
    };
    page.line("    ", &format!("{since}{}", problem.advice));
}

/// Adds the overview: which node answered, which one is active, where the VIPs are and how they are fenced.
fn overview(page: &mut Page, cluster: &Cluster<'_>, clock: &Clock) {
    let status = cluster.status;
    let name = &status.cluster;
    let term = status.term;
    let asked = &status.asked;
    let now = clock.at(clock.now_unix_ms);
    page.gap();
    page.line("", &format!("Cluster {name}, term {term}, as {asked} sees it at {now}"));
    let active = match cluster.active() {
        Some(node) => format!("{} is active", node.name),
        None if status.active.is_empty() && cluster.leader().is_some_and(|leader| !leader.reachable) => {
            "no active node is reachable".to_owned()
        }
        None if status.active.is_empty() => "no node is active".to_owned(),
        None => format!("{} is no longer active, or is unreachable", status.active),
    };
    let separator = if status.why.is_empty() { "" } else { ": " };
    page.line("", &format!("{active}{separator}{}", status.why));
    match status.vip.as_str() {
        "" => page.line("", "no VIP is configured"),
        vip => page.line("", &whereabouts(vip, &cluster.vip_holders())),
    }
    for vip in &status.additional_vips {
        page.line("", &whereabouts(vip, &cluster.holders_of(vip)));
    }
    if !status.vip.is_empty() && cluster.active().is_some() {
        match cluster.why_vip_wait() {
            None => page.line(
                "",
                "VIP fencing: kernel gate, so a failover does not wait for the VIP to expire",
            ),
            Some(why) => page.line(
                "",
                &format!("VIP fencing: a failover waits for the VIP to expire, because {why}"),
            ),
        }
    }
}

fn whereabouts(vip: &str, holders: &[&str]) -> String {
    match holders {
        [] => format!("VIP {vip} is on no reachable node"),
        _ => format!("VIP {vip} on {}", words::list(holders)),
    }
}

fn readiness(page: &mut Page, cluster: &Cluster<'_>, clock: &Clock) {
    let active = cluster.active().map(|node| node.name);
    page.gap();
    page.styled("", "Ready for a switchover", BOLD);
    for node in cluster.nodes.iter().filter(|node| Some(node.name) != active) {
        page.line("  ", &format!("{}: {}", node.name, could_take_over(node, clock)));
    }
}

/// Adds when the PBX last ran healthily on each node that may serve. It adds nothing if no node has such a run.
fn healthy_runs(page: &mut Page, cluster: &Cluster<'_>, clock: &Clock) {
    if cluster
        .nodes
        .iter()
        .all(|node| cluster.last_healthy_run(node).is_none())
    {
        return;
    }
    page.gap();
    page.styled("", "The PBX last ran healthily", BOLD);
    for node in cluster
        .nodes
        .iter()
        .filter(|node| !node.removed && !node.never_serves())
    {
        let text = match cluster.last_healthy_run(node) {
            None => "never; `holdfast drill --all` proves every node".to_owned(),
            Some((unix_ms, has_changed)) => {
                let is_now = node.name == cluster.status.active && node.agent().is_some_and(units_are_healthy);
                let when = if is_now { "now".to_owned() } else { clock.at(unix_ms) };
                when + if has_changed == Some(true) {
                    "; the software has changed since that start"
                } else {
                    ""
                }
            }
        };
        page.line("  ", &format!("on {}: {text}", node.name));
    }
}

/// Returns "yes", or "no" with the reason.
pub(super) fn could_take_over(node: &Node<'_>, clock: &Clock) -> String {
    if node.removed {
        "no, because it was removed from the cluster".to_owned()
    } else if node.could_take_over() {
        "yes".to_owned()
    } else if node.reachable {
        format!("no, because {}", node.why_not_ready())
    } else if node.last_heard_unix_ms == 0 {
        "no, because it has not answered since this daemon started".to_owned()
    } else {
        format!(
            "no, because it has not answered since {}",
            clock.at(node.last_heard_unix_ms)
        )
    }
}

fn last_failover(page: &mut Page, cluster: &Cluster<'_>, clock: &Clock) {
    let Some((node, failover)) = cluster.last_failover() else {
        return;
    };
    let mut title = "Last change".to_owned();
    if !failover.from.is_empty() {
        title += &format!(" from {}", failover.from);
    }
    title += &format!(" to {} at {}", node.name, clock.at(failover.began_unix_ms));
    if !failover.reason.is_empty() {
        title += &format!(" ({})", failover.reason);
    }
    // The phases are shown as they happened: the first write may come before the PBX is healthy.
    let mut passed: Vec<_> = phases(failover)
        .into_iter()
        .filter_map(|(phase, ms)| Some((ms?, phase)))
        .collect();
    passed.sort_by_key(|(ms, _)| *ms);
    let describe = |(ms, phase)| phase_text(failover, phase, ms);
    let passed = passed.into_iter().map(describe).collect::<Vec<_>>().join(", ");
    page.gap();
    page.line("", &title);
    page.line(
        "  ",
        if passed.is_empty() {
            "no phase has finished yet"
        } else {
            &passed
        },
    );
}

fn recordings(page: &mut Page, cluster: &Cluster<'_>, clock: &Clock) {
    let Some(recordings) = cluster.active().and_then(|node| node.status.recordings.as_ref()) else {
        return;
    };
    let mut lines = Vec::new();
    if !recordings.archive_url.is_empty() {
        let backlog = match recordings.backlog_files {
            0 => "no backlog".to_owned(),
            files => format!(
                "a backlog of {} ({}), the oldest waiting for {}",
                words::count(files, "recording"),
                words::bytes(recordings.backlog_bytes),
                words::duration(recordings.backlog_age_ms / 1000)
            ),
        };
        let counting = if recordings.scanning {
            " so far; still counting"
        } else {
            ""
        };
        lines.push(format!("Archive {}: {backlog}{counting}", recordings.archive_url));
        lines.extend(recordings.census.map(|census| {
            let covered = words::count(census.covered_files, "file");
            let archived = census.archived_files;
            let last = match census.last_upload_unix_ms {
                0 => "no upload yet".to_owned(),
                unix_ms => format!("last upload at {}", clock.at(unix_ms)),
            };
            let age = match clock.now_unix_ms.saturating_sub(census.counted_unix_ms) / 1000 {
                ..60 => String::new(),
                seconds => format!(" (counted {} ago)", words::duration(seconds)),
            };
            format!("{covered} covered, {archived} archived{age}, {last}")
        }));
    }
    if recordings.kept_versions > 0 {
        let versions = recordings.kept_versions;
        let bytes = words::bytes(recordings.kept_bytes);
        lines.push(format!("{} ({bytes})", words::count(versions, "kept version")));
    }
    page.section("Recordings", &lines);
}

fn scrubs(page: &mut Page, cluster: &Cluster<'_>, clock: &Clock) {
    let answering = cluster.nodes.iter().filter(|node| node.reachable);
    let line = |node: &Node<'_>| Some(format!("{}: {}", node.name, scrub(node.status.scrub.as_ref()?, clock)));
    page.section("Last scrub", &Vec::from_iter(answering.filter_map(line)));
}

/// Shows how the nodes access their disks and which version they run, in one line for all nodes that agree.
fn software(page: &mut Page, cluster: &Cluster<'_>) {
    let mut facts = std::collections::BTreeMap::<_, Vec<_>>::new();
    for node in cluster.nodes.iter().filter(|node| node.reachable) {
        let engine = match node.status.io_engine.as_str() {
            "plain" => format!("plain system calls (io_uring: {})", node.status.io_uring_refusal),
            engine => engine.to_owned(),
        };
        for fact in [("Disk I/O", engine), ("Version", node.version())] {
            facts.entry(fact).or_default().push(node.name);
        }
    }
    facts.retain(|(_, value), _| !value.is_empty());
    if !facts.is_empty() {
        page.gap();
    }
    for ((title, value), nodes) in facts {
        page.line("", &format!("{title}: {value} on {}", words::list(&nodes)));
    }
}

/// Adds the readable snapshots of each node, and the last success of each named job, such as the backup.
fn snapshots(page: &mut Page, cluster: &Cluster<'_>, clock: &Clock) {
    let mut lines = Vec::new();
    for node in cluster.nodes.iter().filter(|node| node.reachable) {
        lines.extend(
            node.status
                .snapshots
                .iter()
                .filter(|snapshot| is_readable(snapshot))
                .map(|snapshot| {
                    let taken = clock.at(snapshot.created_unix_ms);
                    let held = words::bytes(snapshot.held_bytes);
                    format!("{}: {}, taken at {taken}, holds {held}", node.name, snapshot.name)
                }),
        );
    }
    for (name, success) in last_successes(cluster.status) {
        lines.push(format!(
            "{name} last succeeded on {} at {}",
            success.node,
            clock.at(success.unix_ms)
        ));
        if name == jobs::BACKUP {
            let age_s = clock.now_unix_ms.saturating_sub(jobs::taken_unix_ms(success)) / 1000;
            lines.push(format!(
                "Losing all three nodes now would lose the changes of the last {}",
                words::duration(age_s)
            ));
            lines.push(verification(cluster, clock));
            if AppendOnly::of(&cluster.orders).0.is_some() {
                lines.push("It is append-only, so its server must prune it".to_owned());
            }
        }
    }
    page.section("Snapshots", &lines);
}

fn scrub_result(found: u64, repaired: u64, metadata_differ: bool, unverified: u64) -> String {
    let blocks = match found {
        0 if unverified > 0 => words::count(unverified, "unverified block"),
        0 => "no corruption".to_owned(),
        found => format!("{}, {repaired} repaired", words::count(found, "corrupt block")),
    };
    blocks + if metadata_differ { ", corrupt metadata" } else { "" }
}

fn scrub(scrub: &Scrub, clock: &Clock) -> String {
    let result = scrub_result(scrub.found, scrub.mended, scrub.metadata_differ, scrub.unjudged);
    if scrub.running {
        let share = scrub.keys.saturating_mul(100) / scrub.keys_total.max(scrub.keys).max(1);
        let previous = scrub.last.as_ref().map_or_else(String::new, |last| {
            let result = scrub_result(last.found, last.mended, last.metadata_differ, last.unjudged);
            format!(" (at {}: {result})", clock.at(scrub.ended_unix_ms))
        });
        return format!("running, {share} %, {result} so far{previous}");
    }
    match scrub.ended_unix_ms {
        0 if scrub.next_unix_ms == 0 => "none yet".to_owned(),
        0 => format!("none yet, the first starts at {}", clock.at(scrub.next_unix_ms)),
        ended => format!("{}, {result}", clock.at(ended)),
    }
}

/// Returns the sentence that tells when the backup repository was last verified.
pub(super) fn verification(cluster: &Cluster<'_>, clock: &Clock) -> String {
    match verified_unix_ms(&cluster.orders) {
        Some(unix_ms) => format!("The repository was last verified at {}", clock.at(unix_ms)),
        None => "The repository has not been verified".to_owned(),
    }
}
