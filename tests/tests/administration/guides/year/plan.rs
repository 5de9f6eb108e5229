//! The table of events, the rounds that a seed draws from it, and the outage that a round may cause.

use std::collections::BTreeMap;

use anyhow::{Context as _, Result, ensure};
use rand::rngs::StdRng;
use rand::seq::SliceRandom as _;
use rand::{RngExt as _, SeedableRng as _};
use serde::Deserialize;

/// The time in seconds within which calls must work again once a quorum is back.
const AFTER_QUORUM_LOSS: u32 = 60;
const ROLES: [&str; 3] = ["active", "standby1", "standby2"];

/// An entry of `events.toml`. The comment at the top of that file explains the fields.
#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct Event {
    on: Target,
    takes: Takes,
    outage: u32,
    lasts: bool,
    by_hand: bool,
    pins: bool,
    pub(super) hold: u32,
    pub(super) suppose: Option<String>,
    pub(super) begin: Vec<String>,
    pub(super) check: Option<String>,
    pub(super) end: Vec<String>,
}

#[derive(Default, Deserialize, PartialEq)]
#[serde(rename_all = "kebab-case")]
enum Target {
    #[default]
    Any,
    Active,
    Standby,
    Cluster,
}

#[derive(Clone, Copy, Default, Deserialize, PartialEq)]
#[serde(rename_all = "kebab-case")]
enum Takes {
    #[default]
    Nothing,
    Turns,
    Node,
    Redundancy,
    Site,
}

pub(super) type Table = BTreeMap<String, Event>;

pub(super) fn table() -> Table {
    toml::from_str(&std::fs::read_to_string(format!("{}/events.toml", super::site::FILES)).unwrap()).unwrap()
}

/// An event together with its randomly chosen parameters.
pub(super) struct Draw<'a> {
    pub(super) name: &'a str,
    pub(super) event: &'a Event,
    /// The role that the event's node has when the round begins, as an index into `ROLES`.
    pub(super) role: usize,
    pub(super) delay_ms: u64,
    /// The time after which a command marked with `$interrupt` is killed. 0 means never.
    pub(super) interrupt_ms: u64,
}

impl Draw<'_> {
    fn can_overlap(&self, other: &Self) -> bool {
        match (self.event.takes, other.event.takes) {
            (Takes::Site, _) | (_, Takes::Site) => false,
            (Takes::Nothing, _) | (_, Takes::Nothing) => self.name != other.name,
            (Takes::Node, Takes::Node) => self.role != other.role,
            (Takes::Turns, Takes::Node | Takes::Turns) | (Takes::Node, Takes::Turns) => true,
            _ => false,
        }
    }

    /// Returns true if the event can be passed to `holdfast why --if`, or if it cannot affect which node serves.
    pub(super) fn is_predictable(&self) -> bool {
        self.event.suppose.is_some() || (self.event.outage == 0 && self.event.takes == Takes::Nothing)
    }
}

/// Picks `count` random events and groups them into rounds. No event is repeated until all have been picked.
pub(super) fn draw(table: &Table, seed: u64, count: usize) -> Vec<Vec<Draw<'_>>> {
    let (mut random, mut deck, mut rounds) = (StdRng::seed_from_u64(seed), Vec::new(), Vec::<Vec<Draw<'_>>>::new());
    for _ in 0..count {
        if deck.is_empty() {
            deck.extend(table);
            deck.shuffle(&mut random);
        }
        let (name, event) = deck.pop().unwrap();
        let is_active = event.on == Target::Active || (event.on != Target::Standby && random.random_bool(0.5));
        let is_interrupted = event.begin.iter().any(|it| it.contains("$interrupt")) && random.random_bool(0.4);
        let draw = Draw {
            name,
            event,
            role: if is_active { 0 } else { random.random_range(1..3) },
            delay_ms: 0,
            interrupt_ms: if is_interrupted {
                100 << random.random_range(0..8)
            } else {
                0
            },
        };
        match rounds.last_mut() {
            Some(round) if round.len() == 1 && round[0].can_overlap(&draw) && random.random_bool(0.8) => {
                round.push(Draw {
                    delay_ms: random.random_range(0..4000),
                    ..draw
                });
            }
            _ => rounds.push(vec![draw]),
        }
    }
    rounds
}

pub(super) fn name(round: &[Draw<'_>]) -> String {
    let name = |it: &Draw<'_>| format!("{}:{}:{}:{}", it.name, ROLES[it.role], it.delay_ms, it.interrupt_ms);
    Vec::from_iter(round.iter().map(name)).join("+")
}

/// Reads names of rounds, separated by commas. An event's last fields may be left out.
pub(super) fn parse<'a>(table: &'a Table, text: &str) -> Result<Vec<Vec<Draw<'a>>>> {
    let draw = |text: &str| {
        let mut fields = text.split(':');
        let found = fields.next().and_then(|name| table.get_key_value(name));
        let (name, event) = found.with_context(|| format!("ONLY: events.toml has no {text:?}"))?;
        let role = fields.next().unwrap_or(ROLES[usize::from(event.on == Target::Standby)]);
        let role = ROLES
            .iter()
            .position(|it| *it == role)
            .with_context(|| format!("ONLY: the roles are {ROLES:?}"))?;
        let mut time = || {
            fields
                .next()
                .map_or(Ok(0), str::parse)
                .context("ONLY: times are in milliseconds")
        };
        Ok(Draw {
            name,
            event,
            role,
            delay_ms: time()?,
            interrupt_ms: time()?,
        })
    };
    let round = |text: &str| {
        ensure!(
            text.split('+').count() <= 2,
            "ONLY: a round has one or two events; got {text:?}"
        );
        text.split('+').map(draw).collect()
    };
    text.split(',').map(round).collect()
}

#[derive(Debug, PartialEq)]
pub(super) struct Allowance {
    /// The allowed time without service, in seconds. With 0, the PBX must not be restarted either.
    pub(super) seconds: u32,
    /// Whether the allowed time counts from the end of the events instead of from their start.
    pub(super) lasts: bool,
}

pub(super) fn allowance(round: &[Draw<'_>]) -> Allowance {
    let events = || round.iter().map(|it| it.event);
    let loses_quorum = events().filter(|it| it.takes == Takes::Node).count() > 1;
    let interrupts = |it: &Draw<'_>| it.event.outage > 0 && (it.role == 0 || it.event.on == Target::Cluster);
    if !loses_quorum && !round.iter().any(interrupts) {
        return Allowance {
            seconds: 0,
            lasts: false,
        };
    }
    // The outages of all events are added up, because one event may move the PBX to the node that the other one hits.
    Allowance {
        seconds: events()
            .map(|it| it.outage)
            .sum::<u32>()
            .max(if loses_quorum { AFTER_QUORUM_LOSS } else { 0 }),
        lasts: loses_quorum
            || events().any(|it| it.lasts)
            || (events().any(|it| it.pins) && !events().any(|it| it.by_hand)),
    }
}

#[test]
fn a_printed_round_replays_and_only_the_active_node_or_the_quorum_excuses_an_outage() {
    let table = table();
    for round in draw(&table, 7, 200) {
        assert_eq!(name(&parse(&table, &name(&round)).unwrap()[0]), name(&round));
    }
    for (round, seconds, lasts) in [
        ("dead:standby1+firewall-reload", 0, false),
        ("dead", table["dead"].outage, false),
        ("dead:standby1+cut:standby2", AFTER_QUORUM_LOSS, true),
    ] {
        assert_eq!(
            allowance(&parse(&table, round).unwrap()[0]),
            Allowance { seconds, lasts }
        );
    }
}
