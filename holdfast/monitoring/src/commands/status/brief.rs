//! The short form of status, which fits on a console: the verdict, the problems, the nodes and the last backup.

use anstyle::Style;
use holdfast_health::catalog::Problem;
use holdfast_health::status::view::{Cluster, Node};
use holdfast_health::status::{Health, jobs, words};
use holdfast_proto::control::ClusterStatus;
use holdfast_system::clock::Clock;

use super::page::Page;
use super::{table, text};

const WIDTH: usize = 80;
/// The maximum number of lines for a healthy cluster.
const HEALTHY_HEIGHT: usize = 12;
/// The maximum number of lines for a cluster that is not healthy. On a console of 24 lines, it leaves one for the
/// shell's prompt.
const HEIGHT: usize = 23;

pub(super) fn render(status: &ClusterStatus, clock: &Clock, colour: bool) -> String {
    let cluster = Cluster::of(status);
    let assessment = holdfast_health::status::assess(status);
    let problems = &assessment.problems;
    let draw = |explained: usize, listed: usize| {
        let mut page = Page::new(colour, WIDTH);
        text::headline(&mut page, status, &assessment);
        list(&mut page, problems, explained, listed, clock);
        page.gap();
        nodes(&mut page, &cluster, clock);
        if let Some(why) = holdfast_health::status::why_ready_is_not_enough(&cluster, &assessment) {
            page.line("", &why);
        }
        page.gap();
        page.cut("", &footer(&cluster, clock), Style::new());
        if jobs::last_success(&cluster.orders, jobs::BACKUP).is_some() {
            page.cut("", &format!("{}.", text::verification(&cluster, clock)), Style::new());
        }
        page.line("", "`holdfast status --verbose` shows the details.");
        page
    };
    let height = if assessment.health == Health::Ok {
        HEALTHY_HEIGHT
    } else {
        HEIGHT
    };
    // Try ever shorter layouts until one fits. Each is a pair of how many problems are explained and how many are
    // listed. The least important problems lose their advice first, and then their line. The worst problem keeps its
    // advice longest, unless the cluster is healthy.
    let all = problems.len();
    let worst = problems.len().min(1);
    let less_advice = (worst..=all).rev().map(|explained| (explained, all));
    let fewer = |explained: usize| (worst..=all).rev().map(move |listed| (explained, listed));
    let shortest_lists = fewer(worst).filter(|_| assessment.health != Health::Ok).chain(fewer(0));
    let mut pages = less_advice
        .chain(shortest_lists)
        .map(|(explained, listed)| draw(explained, listed));
    let page = pages.find(|page| page.height() <= height);
    page.unwrap_or_else(|| draw(0, 0)).finish()
}

/// Shows the first `explained` problems in full, and the others up to `listed` in one line each. The ids of the rest
/// share a last line.
fn list(page: &mut Page, problems: &[Problem], explained: usize, listed: usize, clock: &Clock) {
    if !problems.is_empty() {
        page.gap();
    }
    for problem in &problems[..explained] {
        text::problem(page, problem, clock);
    }
    for (mark, summary, style) in problems[explained..listed].iter().map(text::summary) {
        page.cut(mark, &summary, style);
    }
    let rest = &problems[listed..];
    if !rest.is_empty() {
        let mark = if rest.iter().any(|problem| problem.needs_action) {
            "  ! "
        } else {
            "  - "
        };
        let ids = rest.iter().map(Problem::id).collect::<Vec<_>>().join(", ");
        page.cut(mark, &format!("{} more: {ids}", rest.len()), Style::new());
    }
}

fn nodes(page: &mut Page, cluster: &Cluster<'_>, clock: &Clock) {
    let row = |node: &Node<'_>| {
        let pbx = if node.reachable {
            table::units(node)
        } else {
            "-".to_owned()
        };
        let ready = match cluster.active() {
            Some(active) if active.name == node.name => "-".to_owned(),
            _ => text::could_take_over(node, clock),
        };
        [node.name.to_owned(), node.role_word().to_owned(), pbx, ready]
    };
    let head = ["NODE", "ROLE", "PBX", "READY"].map(str::to_owned);
    let rows: Vec<_> = std::iter::once(head).chain(cluster.nodes.iter().map(row)).collect();
    let [name_width, role_width, pbx_width] =
        [0, 1, 2].map(|column| rows.iter().map(|cells| cells[column].len()).max().unwrap_or(0));
    for (number, [name, role, pbx, ready]) in rows.iter().enumerate() {
        let line = format!("{name:name_width$}  {role:role_width$}  {pbx:pbx_width$}  {ready}");
        page.cut("", &line, if number == 0 { text::BOLD } else { Style::new() });
    }
}

fn footer(cluster: &Cluster<'_>, clock: &Clock) -> String {
    let backup = jobs::last_success(&cluster.orders, jobs::BACKUP).map(jobs::taken_unix_ms);
    let backup = backup.map_or_else(|| "none".to_owned(), |unix_ms| clock.at(unix_ms));
    let calls = cluster.calls().and_then(|calls| calls.count);
    let calls = calls.map(|count| format!(" {} in progress.", words::count(count, "call")));
    let waiting = cluster.waiting().map(|order| format!(" `{}` waits.", order.value));
    format!(
        "Last backup: {backup}.{}{}",
        calls.unwrap_or_default(),
        waiting.unwrap_or_default()
    )
}
