//! Plays one round, which is one event or two overlapping ones. It then follows the advice of `holdfast status`, and
//! checks the four rules in docs/internals/testing.md.

use std::collections::BTreeMap;
use std::sync::mpsc;
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use holdfast_tests::clock::{Deadline, pause, wait_for};
use holdfast_tests::machines::Machine;
use parking_lot::RwLock;
use serde_json::Value;

use super::observer::Observer;
use super::plan::{Draw, allowance};
use super::site::Site;
use crate::common::seconds;

/// The longest wait for two overlapping events to begin. One of them may be blocked until the other has ended.
const OVERLAP_MAX: Duration = Duration::from_secs(40);
/// An outage of this length is long enough to detect a wrong verdict of `holdfast health`.
const VERDICT_DUE: Duration = Duration::from_secs(22);
const RECOVERY_MAX: Duration = Duration::from_secs(180);
/// The simulated administrator acts when status has shown the same problems for this long.
const REACTION: Duration = Duration::from_secs(8);

/// Plays a round and adds the violated rules to `broken`. An error means that the site cannot play another round.
pub(super) fn play(site: &Site, observer: &Observer<'_>, round: &[Draw<'_>], broken: &mut Vec<String>) -> Result<()> {
    let (allowed, active, began) = (allowance(round), site.active()?, site.time());
    let mut nodes = Vec::from_iter(site.machines.all());
    nodes.sort_by_key(|it| it.name() != active.name());
    let other = nodes[(0..3).rfind(|role| round.iter().all(|it| it.role != *role)).unwrap()];
    let prediction = predict(site, round, &nodes, other).unwrap_or_else(|error| {
        broken.push(format!("rule 3: {error:#}"));
        None
    });
    let (release, (sender, receiver)) = (RwLock::new(()), mpsc::channel());
    let checks = std::thread::scope(|scope| {
        let held = release.write();
        let threads = Vec::from_iter(round.iter().map(|draw| {
            let (node, sender, release) = (nodes[draw.role], sender.clone(), &release);
            scope.spawn(move || {
                let outcome = begin(site, draw, node, other);
                let check = draw.event.check.as_ref().filter(|_| outcome.is_ok());
                sender.send(outcome).unwrap();
                drop(release.read());
                draw.event
                    .end
                    .iter()
                    .try_for_each(|step| insist(site, step, node, other))
                    .map(|()| check)
            })
        }));
        let deadline = Deadline::after(if round.len() == 1 { seconds(900) } else { OVERLAP_MAX });
        let outcomes = Vec::from_iter(round.iter().filter_map(|_| receiver.recv_timeout(deadline.left()).ok()));
        if let ([draw], [Err(error)]) = (round, outcomes.as_slice())
            && draw.interrupt_ms == 0
        {
            broken.push(format!("{} failed at a healthy site: {error:#}", draw.name));
        }
        pause(seconds(round.iter().map(|it| it.event.hold).fold(3, u32::max).into()));
        let patience = seconds(u64::from(allowed.seconds) + 5);
        if let Some(expected) = prediction.filter(|_| outcomes.iter().flatten().count() == round.len()) {
            let outcome = wait_for("the prediction", patience, || {
                let found = observer.server()?;
                ensure!(
                    expected.contains(&found),
                    "`holdfast why` predicted {expected:?}, but {found:?} serves"
                );
                Ok(Some(()))
            });
            broken.extend(outcome.err().map(|error| format!("rule 3: {error:#}")));
        }
        // Keep the faults in place until a call succeeds, or until the allowed outage has been exceeded. If no service
        // is possible during the faults, keep them until status must have reported the outage.
        let patience = if allowed.lasts {
            VERDICT_DUE.saturating_sub(Duration::from_secs_f64(
                observer.timeline().downtime(began, site.time()),
            ))
        } else {
            patience
        };
        let _ = wait_for("a call", patience, || Ok(observer.recent_call()));
        drop(held);
        threads
            .into_iter()
            .map(|it| it.join().unwrap())
            .collect::<Result<Vec<_>>>()
    })?;
    let (ended, recovered) = (site.time(), follow_advice(site, observer));
    {
        let (mut timeline, now) = (observer.timeline(), site.time());
        let downtime = timeline.downtime(if allowed.lasts { ended } else { began }, now);
        site.log(&format!(
            "outages {:.0?}, {downtime:.0} s of {allowed:?}",
            timeline.outages(began, now)
        ));
        let answers = std::mem::take(&mut timeline.most_answers);
        broken.extend((answers != 1).then(|| format!("rule 1: {answers} PBXs answered one request")));
        if downtime > allowed.seconds.into() {
            broken.push(format!(
                "rule 2: no calls for {downtime:.0} s; the bound is {} s",
                allowed.seconds
            ));
        }
        if timeline.verdicts.last().is_none_or(|it| it.0 < began) {
            broken.push("rule 3: `holdfast health` gave no verdict".to_owned());
        }
        if let Some((time, serves)) = timeline.disagreement(began, now) {
            let what = if serves {
                "service, but calls failed"
            } else {
                "no service, but calls worked"
            };
            broken.push(format!("rule 3: from {time:.0} s on, status reported {what}"));
        }
    }
    recovered.context("rule 4")?;
    for check in checks.into_iter().flatten() {
        broken.extend(
            site.run(site.active()?, check)
                .err()
                .map(|error| format!("a command's success was false: {error:#}")),
        );
    }
    broken.extend(
        observer
            .call_in()
            .and_then(|()| observer.register_over_tls())
            .err()
            .map(|error| format!("rule 3: status is OK, but {error:#}")),
    );
    if observer.verify_ledger(site.active()?, began - 2.0).context("rule 1")? > 1 && allowed.seconds == 0 {
        broken.push("rule 2: the PBX was restarted".to_owned());
    }
    Ok(())
}

fn begin(site: &Site, draw: &Draw<'_>, node: &Machine, other: &Machine) -> Result<()> {
    pause(Duration::from_millis(draw.delay_ms));
    let interrupt = match draw.interrupt_ms {
        0 => String::new(),
        ms => format!("timeout --signal KILL {} ", ms as f64 / 1000.0),
    };
    let mut steps = draw.event.begin.iter().map(|it| it.replace("$interrupt ", &interrupt));
    steps
        .try_for_each(|step| site.step(&step, node, other))
        .inspect_err(|error| site.log(&format!("  {error:#}")))
}

/// Repeats a step until it succeeds, because the other event may not have ended yet.
fn insist(site: &Site, step: &str, node: &Machine, other: &Machine) -> Result<()> {
    wait_for(step, RECOVERY_MAX, || {
        site.step(step, node, other)
            .map(Some)
            .inspect_err(|_| pause(seconds(3)))
    })
}

/// Returns the nodes of which one will serve according to `holdfast why`. An element `None` stands for no service. The
/// whole result is `None` if the round needs no prediction or cannot be predicted.
fn predict(
    site: &Site,
    round: &[Draw<'_>],
    nodes: &[&Machine],
    asked: &Machine,
) -> Result<Option<Vec<Option<String>>>> {
    let flag = |it: &Draw<'_>| {
        Some(format!(
            " --if {}",
            it.event.suppose.as_ref()?.replace("$node", nodes[it.role].name())
        ))
    };
    let flags = String::from_iter(round.iter().filter_map(flag));
    if flags.is_empty() || !round.iter().all(Draw::is_predictable) {
        return Ok(None);
    }
    let why: Value = serde_json::from_str(&asked.try_run(&format!("holdfast why --json{flags}"))?)?;
    site.log(&format!(
        "{}# holdfast why{flags}  # {} {}",
        asked.name(),
        why["summary"],
        why["next"]
    ));
    let name = |it: &Value| it.as_str().map(str::to_owned);
    Ok(Some(match why["action"].as_str() {
        Some("stay") if flags.contains("pbx-failed") && why["pbx"] == "untouched" => vec![None, name(&why["active"])],
        Some("stay") => vec![name(&why["active"])],
        Some("start" | "move" | "wait") => why["successors"]
            .as_array()
            .into_iter()
            .flatten()
            .chain([&why["target"]])
            .map(name)
            .collect(),
        Some("hold" | "nowhere") => vec![None],
        action => bail!("`holdfast why` has the unknown action {action:?}"),
    }))
}

/// Runs the commands in each problem's advice, one after the other, until status is OK and calls work.
fn follow_advice(site: &Site, observer: &Observer<'_>) -> Result<()> {
    let (mut shown, mut react, mut attempts) =
        (Vec::new(), Deadline::after(REACTION), BTreeMap::<String, usize>::new());
    let mut good_readings = 0;
    wait_for("OK", RECOVERY_MAX, || {
        pause(seconds(1));
        let status: Value = serde_json::from_str(&site.machines.all()[0].try_run("holdfast status --json || true")?)?;
        let problems = status["problems"].as_array().context("status has no problems")?;
        let is_busy = status["procedures"].as_array().is_some_and(|it| !it.is_empty());
        if status["health"] == "ok" && !is_busy && observer.recent_call().is_some() {
            good_readings += 1;
            return Ok((good_readings >= 3).then_some(()));
        }
        good_readings = 0;
        let problems = Vec::from_iter(problems.iter().filter(|it| it["severity"] != "info"));
        let keys = Vec::from_iter(
            problems
                .iter()
                .map(|it| format!("{} {}", it["id"], it["node"]).replace('"', "")),
        );
        if keys != shown {
            site.log(&format!("status: {}", keys.join(", ")));
            (shown, react) = (keys, Deadline::after(REACTION));
        } else if react.passed() {
            for (problem, key) in problems.iter().zip(keys) {
                let quoted = problem["advice"]
                    .as_str()
                    .unwrap_or_default()
                    .split('`')
                    .skip(1)
                    .step_by(2);
                let mut commands = quoted
                    .filter(|it| it.starts_with("holdfast ") || it.starts_with("systemctl "))
                    .cycle();
                let attempt = attempts.entry(key).or_default();
                if let Some(command) = commands.nth(*attempt) {
                    *attempt += 1;
                    if let Err(error) = site.run(site.machines.get(problem["node"].as_str().unwrap_or("n1"))?, command)
                    {
                        site.log(&format!("  {error:#}"));
                    }
                }
            }
            react = Deadline::after(REACTION);
        }
        bail!("{} {}", status["headline"], status["problems"])
    })
}
