//! Scripted runs. Each creates one situation that random faults would rarely produce, and asserts its outcome. The
//! invariants in `promises` are checked after each event as in any other run, and every scenario ends with a full
//! recovery.

mod addresses;
mod crashes;
mod divergence;
mod hazards;
mod history;
mod holds;
mod leases;
mod log_bypass;
mod orders;
mod predictions;
mod priorities;
mod register;
mod reverts;
mod room;
mod script;
mod scrub;
mod survivor;
mod takeover;

use super::world::World;

pub struct Scenario {
    pub name: &'static str,
    pub(super) play: fn(&mut World),
}

macro_rules! scenarios {
    ($($module:ident::$name:ident),* $(,)?) => {
        &[$(Scenario { name: stringify!($name), play: $module::$name }),*]
    };
}

pub const SCENARIOS: &[Scenario] = scenarios![
    crashes::one_failure_at_a_time,
    crashes::a_standby_crashes_and_then_the_active_node_is_cut_off,
    crashes::a_standby_that_lost_entries_stops_gracefully,
    crashes::one_link_keeps_a_restarted_standby_from_the_leader,
    crashes::a_standby_loses_a_synced_write,
    crashes::a_new_disk,
    crashes::one_node_is_gone_for_good,
    crashes::all_three_lose_power,
    crashes::both_standbys_lose_power,
    crashes::only_two_come_back,
    crashes::the_third_node_never_stays,
    addresses::standbys_move_while_nodes_fail,
    addresses::two_operators_move_a_node_at_once,
    divergence::a_divergent_standby_is_passed_over,
    divergence::the_active_node_diverges,
    divergence::a_divergent_standby_serves_if_no_other_can,
    divergence::the_finding_survives_a_power_failure,
    divergence::a_resync_does_not_outvote_the_intact_replica,
    hazards::blocks_are_overwritten_during_their_repair,
    hazards::the_disks_of_both_standbys_hang,
    hazards::the_log_of_the_active_node_fails,
    hazards::the_role_returns_within_the_grace_period,
    hazards::the_agent_hangs_as_the_lease_expires,
    hazards::the_pbx_fails_on_all_nodes,
    leases::a_shaky_network,
    leases::a_disk_hangs_and_then_another,
    leases::clocks_are_being_slewed,
    leases::timers_change_node_by_node,
    leases::a_role_begins_again_in_its_term,
    leases::a_vote_outlives_its_process,
    leases::one_standby_knows_that_the_gate_is_lost,
    leases::the_wait_for_the_vip_depends_on_how_the_lease_ended,
    takeover::a_crashed_daemon_is_replaced_at_once,
    takeover::a_late_heartbeat_does_not_undo_the_notice,
    takeover::a_stale_notice_ends_no_lease,
    takeover::a_closed_socket_is_no_exit,
    takeover::a_daemon_crashes_while_it_waits_for_the_vip,
    takeover::a_short_outage_keeps_the_active_node,
    takeover::a_promise_does_not_hold_against_its_leader,
    takeover::a_drill_is_a_failover,
    takeover::earlier_promises_hold_against_the_leader,
    leases::a_gated_lease_leaves_no_vip_behind,
    log_bypass::the_blocks_of_a_discarded_append_are_removed,
    log_bypass::a_standby_catches_up_on_bypassed_blocks_that_have_changed,
    reverts::a_reverted_node_applies_nothing_of_its_divergent_tail,
    holds::the_pbx_is_held_while_the_switch_restarts,
    holds::the_pbx_is_held_while_both_standbys_are_down_or_all_nodes_pause,
    holds::a_stall_of_all_disks_is_held_and_forgiven,
    holds::a_held_pbx_is_killed_when_another_node_has_served_or_the_hold_ends,
    holds::a_deaf_held_node_does_not_block_the_failover,
    register::a_node_that_missed_a_stop_starts_no_pbx,
    register::an_acknowledged_order_outranks_every_failed_one,
    register::a_configuration_reaches_all_nodes_or_none,
    register::one_node_at_a_time_has_the_turn,
    priorities::a_winner_with_priority_zero_hands_over_at_once,
    priorities::a_winner_with_priority_zero_accepts_the_last_resort,
    priorities::the_higher_priority_takes_over_and_nothing_fails_back,
    priorities::failback_waits_for_a_stable_node_and_an_idle_pbx,
    survivor::the_quorum_returns_without_an_interruption_and_for_good,
    survivor::two_new_nodes_do_not_replace_the_survivor,
    survivor::old_nodes_stand_down,
    priorities::a_leader_with_priority_zero_resyncs_a_new_disk,
    priorities::a_winner_does_not_hand_over_to_the_node_that_has_died,
    history::a_restored_survivor_is_obsolete,
    history::two_restored_nodes_do_not_overwrite_the_third,
    history::two_uses_of_one_term_are_never_mixed,
    history::a_resync_takes_no_source_that_lacks_its_entries,
    history::an_unbroken_quorum_outranks_a_recovery,
    history::a_recovery_outranks_a_quorum_that_boots_later,
    history::a_copy_does_not_repeat_a_recovery,
    history::the_lone_node_that_has_served_longer_goes_on,
    history::empty_nodes_found_a_file_system_only_when_told_to,
    history::a_stop_without_a_quorum_stays_on_its_node,
    holds::a_stalled_disk_without_a_successor_silences_no_call,
    holds::a_leader_whose_disk_hangs_lets_two_good_nodes_go_on,
    addresses::a_move_outlasts_the_disk_of_the_only_peer_that_knew,
    history::a_recovery_outranks_two_nodes_that_were_restored,
    orders::only_a_better_node_takes_over,
    orders::a_pin_holds_until_the_agent_is_lost,
    orders::a_new_agent_knows_the_failures_and_the_due_orders,
    orders::the_named_successor_takes_over,
    holds::nodes_that_cannot_serve_leave_a_hold_alone,
    orders::a_fault_that_follows_the_role_moves_it_once,
    history::a_leader_that_is_reverted_with_its_memory_is_left_out,
    history::two_nodes_that_are_reverted_with_their_memory_leave_the_third_alone,
    history::a_resynced_node_accepts_the_stores_of_its_new_history,
    addresses::a_node_moves_itself_and_loses_its_store,
    predictions::why_if_predicts_the_outcome_with_any_links_cut,
    scrub::a_scrub_finds_a_corrupt_block_anywhere_in_a_file,
    room::a_full_node_keeps_its_state_until_the_resync_can_finish,
];
