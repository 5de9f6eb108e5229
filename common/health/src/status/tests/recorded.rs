//! Compares what status shows for every finding and every problem id with `recorded.txt`, so that no text changes by
//! accident. After a deliberate change, run this test with `HOLDFAST_RECORD=1` and review the difference.

use std::fmt::Write as _;

use crate::catalog::{Finding, Findings, Kind};

use super::{Scene, alarm};
use crate::status::view::Cluster;
use crate::status::why::Explanation;
use crate::status::{assess, correct_readiness, headline};

const FILE: &str = "src/status/tests/recorded.txt";

fn describe(mut scene: Scene, text: &mut String) {
    correct_readiness(&mut scene.0);
    let assessment = assess(&scene.0);
    writeln!(text, "    {}", headline(&scene.0, &assessment)).unwrap();
    for it in &assessment.problems {
        let (mark, node) = (if it.needs_action { '!' } else { '-' }, it.node.as_deref());
        let (severity, node) = (it.severity.as_str(), node.unwrap_or("all"));
        writeln!(text, "    {mark} {severity} {} on {node}: {}", it.id(), it.summary).unwrap();
    }
}

fn with_finding(node: &str, finding: Finding) -> Scene {
    let (mut scene, findings) = (Scene::asked_on("n1"), Findings::NONE.with(finding));
    scene.place(|facts| {
        let position = super::NAMES.iter().position(|name| *name == node).unwrap();
        facts.nodes[position].findings.insert(finding, 0);
    });
    let status = scene.node(node);
    status.findings = Some(findings.bits());
    if !findings.is_ready() {
        (status.could_take_over, status.cannot_because) = (false, vec![finding.clause().to_owned()]);
    }
    scene
}

#[test]
fn status_shows_what_was_recorded() {
    let mut text = String::new();
    for (bit, &finding) in Finding::ALL.iter().enumerate() {
        let rules = [
            (finding.ends_pin(), ", ends a pin"),
            (finding.refuses_force(), ", refuses --force"),
            (finding.follows_role(), ", follows the role"),
        ];
        let rules = String::from_iter(rules.iter().filter(|it| it.0).map(|it| it.1));
        writeln!(text, "finding {bit} {finding:?}: {}{rules}", finding.grade().name()).unwrap();
        describe(with_finding("n2", finding), &mut text);
        let scene = with_finding("n1", finding);
        let why = Explanation::of(&Cluster::of(&scene.0)).unwrap().json();
        writeln!(text, "    on the active node: {} {}", why["summary"], why["next"]).unwrap();
    }
    let mut ids = Vec::from_iter(Kind::ALL.iter().map(|kind| kind.id()));
    ids.sort_unstable();
    for id in ids {
        writeln!(text, "problem {id}").unwrap();
        for node in ["n1", "n2"] {
            let mut scene = Scene::asked_on("n1");
            let mut notice = alarm(id, "");
            notice.serious = Kind::from_id(id).unwrap().needs_action();
            scene.node(node).notices.push(notice);
            describe(scene, &mut text);
        }
    }
    if std::env::var_os("HOLDFAST_RECORD").is_some() {
        std::fs::write(FILE, &text).unwrap();
    }
    let recorded = std::fs::read_to_string(FILE).unwrap();
    for (recorded, now) in recorded.lines().zip(text.lines()) {
        assert_eq!(now, recorded);
    }
    assert_eq!(text.lines().count(), recorded.lines().count());
}

#[test]
fn why_does_not_call_a_node_with_an_unhealthy_pbx_faultless() {
    let mut scene = Scene::asked_on("n1");
    scene.place(|_| {});
    let why = |scene: &Scene| Explanation::of(&Cluster::of(&scene.0)).unwrap().text();
    assert!(why(&scene).starts_with("n1 is active and has no fault."));
    scene.node("n1").agent.as_mut().unwrap().units[0].state = "starting".into();
    assert!(why(&scene).starts_with("n1 is active, but its PBX is not healthy"));
}
