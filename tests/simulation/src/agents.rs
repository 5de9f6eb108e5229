//! Starts and kills the simulated agents, delivers their events, and carries the messages between each agent and its
//! daemon.

use super::agent::{Agent, Around};
use super::world::{What, Whom, World};
use holdfast_health::catalog::Findings;
use holdfast_proto::control::AgentReport;
use holdfast_replicator::node::Command;
use holdfast_replicator::{AgentFacts, register};

impl World {
    pub(super) fn start_agent(&mut self, id: u64) {
        let machine = &mut self.machines[id as usize - 1];
        if machine.agent.is_some() {
            return;
        }
        machine.agent_start += 1;
        let kind = self.vip_mix.agent(id, machine.agent_start);
        machine.agent = Some(Agent::start(machine.clock.at_ms(self.now_us), machine.unit_runs, kind));
        let start = machine.agent_start;
        self.schedule(1, Whom::Agent(id, start), What::AgentTick);
        self.publish(id);
    }

    pub(super) fn kill_agent(&mut self, id: u64) {
        let machine = &mut self.machines[id as usize - 1];
        machine.agent = None;
        machine.agent_start += 1;
        machine.agent_frozen_us = 0;
        let start = machine.start;
        // Tell the daemon that its agent is gone. The machine may still have the VIP and run the PBX.
        let gone = self.agent_facts(id, None);
        self.schedule(1000, Whom::Daemon(id, start), What::Daemon(Command::Agent(gone).into()));
    }

    pub(super) fn agent_event(&mut self, id: u64, start: u64, what: What) {
        let now_us = self.now_us;
        let machine = &self.machines[id as usize - 1];
        if machine.agent_start != start || machine.agent.is_none() {
            return;
        }
        if machine.agent_frozen_us > now_us {
            let later = machine.agent_frozen_us - now_us + u64::from(!matches!(what, What::AgentTick));
            self.schedule(later, Whom::Agent(id, start), what);
            return;
        }
        let other_has_it = (1..=3).any(|peer| {
            peer != id && self.machines[peer as usize - 1].answers_for_vip(now_us) && self.net.reaches(id, peer, now_us)
        });
        let machine = &mut self.machines[id as usize - 1];
        let (now_ms, valid_us) = (machine.clock.at_ms(now_us), machine.valid_us());
        let Some(agent) = &mut machine.agent else { return };
        let mut around = Around {
            now_us,
            now_ms,
            valid_us,
            kernel: &mut machine.kernel,
            other_has_it,
            pbx_is_broken: machine.pbx_broken_until_us > now_us,
            random: &mut self.random,
            later: Vec::new(),
            added: false,
        };
        let ticks = matches!(what, What::AgentTick);
        match what {
            What::AgentTick => agent.happen(vip_agent_core::Event::Tick, &mut around),
            What::AgentHears(facts) => agent.hear(facts, &mut around),
            What::AgentCutOff => agent.happen(vip_agent_core::Event::Disconnected, &mut around),
            What::AgentSeesExit(boot) => agent.happen(vip_agent_core::Event::DaemonExited { boot }, &mut around),
            What::AgentUnit(unit, job, verb) => agent.unit_done(unit, job, verb, &mut around),
            _ => {}
        }
        let (later, added) = (around.later, around.added);
        machine.unit_runs = agent.runs_unit();
        machine.kernel.is_unit_frozen &= machine.unit_runs;
        let report = machine.daemon.is_some().then(|| agent.report(now_ms)).flatten();
        let daemon = machine.start;
        if let Some(notice) = agent.take_exit_notice(now_ms) {
            self.report_exit(id, notice);
        }
        for (in_us, unit, job, verb) in later {
            self.schedule(in_us, Whom::Agent(id, start), What::AgentUnit(unit, job, verb));
        }
        if let Some(report) = report {
            self.keep_records(id, &report);
            let report = self.agent_facts(id, Some(&report));
            let arrives_us = now_us + self.random.between(50, 2000);
            let heard_us = &mut self.machines[id as usize - 1].agent_heard_us;
            *heard_us = arrives_us.max(*heard_us + 1);
            let takes = *heard_us - now_us;
            self.schedule(
                takes,
                Whom::Daemon(id, daemon),
                What::Daemon(Command::Agent(report).into()),
            );
        }
        if added {
            self.tell(&format!("n{id} adds the address"));
        }
        if ticks {
            let late = self.random.between(0, 2000);
            self.schedule(20_000 + late, Whom::Agent(id, start), What::AgentTick);
        }
    }

    /// Converts an agent's report to the facts that the daemon passes to its node. `None` means that there is no agent.
    fn agent_facts(&self, id: u64, report: Option<&AgentReport>) -> AgentFacts {
        let machine = &self.machines[id as usize - 1];
        let mut facts = AgentFacts::of(report, true);
        (facts.priority, facts.differences) = (machine.priority, machine.findings);
        facts.orders.failback_after_ms = self.failback_after_ms;
        facts.calls = Some(if self.failback_after_ms.is_some() { 0 } else { 2 });
        register::with_placement_orders(facts, &self.register(id).copy, &format!("n{id}"))
    }

    /// Gives a machine findings whose causes are not simulated, such as a lost trunk.
    pub(super) fn set_findings(&mut self, id: u64, findings: Findings) {
        self.tell(&format!("n{id} has the findings {findings:?}"));
        let machine = &mut self.machines[id as usize - 1];
        machine.findings = findings;
        machine.agent.iter_mut().for_each(Agent::connected);
    }

    /// Sends the daemon's current role, lease and orders to its agent.
    pub(super) fn publish(&mut self, id: u64) {
        let machine = &self.machines[id as usize - 1];
        let (Some(replica), true) = (machine.replica(), machine.agent.is_some()) else {
            return;
        };
        let view = replica.node.view();
        let facts = vip_agent_core::Facts::new(&self.with_orders(id, view.lease_facts()), vip_agent_core::BootMs(0));
        let start = machine.agent_start;
        self.machines[id as usize - 1].followed_boot = Some((start, view.boot));
        let arrives_us = self.now_us + self.random.between(50, 2000);
        let hears_us = &mut self.machines[id as usize - 1].agent_hears_us;
        *hears_us = arrives_us.max(*hears_us + 1);
        let takes = *hears_us - self.now_us;
        self.schedule(takes, Whom::Agent(id, start), What::AgentHears(facts));
    }
}
