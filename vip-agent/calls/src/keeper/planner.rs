//! Decides from Asterisk's channels whether a dialog could be restored, and how.

use super::channels::{CALL_RECORD, COPIED, Channel, Channels, ENDPOINT, FEATURES, Monitor, twin};
use super::plan::{Goal, Plan, Reason, Recording};
use crate::mutation::Mutation;
use crate::wire::ami;

/// The context in which a restored caller waits in a queue.
pub(super) const QUEUE_CONTEXT: &str = "holdfast-queue";
/// A call has at most this many channels, including the Local ones.
const CHAIN_MAX: usize = 16;
/// The functions and variables that a restored channel gets, each with the fact that has its value.
const FROM_STATUS: [(&str, &str); 8] = [
    ("CALLERID(num)", "CallerIDNum"),
    ("CALLERID(name)", "CallerIDName"),
    ("CONNECTEDLINE(num,i)", "ConnectedLineNum"),
    ("CONNECTEDLINE(name,i)", "ConnectedLineName"),
    ("CHANNEL(accountcode)", "AccountCode"),
    ("CHANNEL(language)", "Language"),
    ("TRANSFER_CONTEXT", "TRANSFER_CONTEXT"),
    ("QUEUE_PRIO", "QUEUE_PRIO"),
];

/// Follows a channel through bridges and Local channels. The last one is the other party, or waits in a queue.
fn chain<'a>(channels: &'a Channels, first: &str) -> Result<Vec<&'a Channel>, Reason> {
    let get = |name: &str| channels.by_name.get(name).ok_or(Reason::Changing);
    let mut name = first.to_owned();
    let mut chain = Vec::new();
    while chain.len() < CHAIN_MAX {
        let channel = get(&name)?;
        if !channel.is_followed {
            return Err(Reason::Unwatched);
        }
        chain.push(channel);
        let Some(bridge) = &channel.bridge else {
            return if channel.is_waiting {
                Ok(chain)
            } else {
                Err(Reason::NotTwoParties)
            };
        };
        let other = channels.other_member(bridge, &name).ok_or(Reason::NotTwoParties)?;
        chain.push(get(other)?);
        match twin(other) {
            Some(twin) => name = twin,
            None => return Ok(chain),
        }
    }
    Err(Reason::NotTwoParties)
}

fn ensure_restorable(channel: &Channel) -> Result<(), Reason> {
    // These options limit `Dial` in its third argument, `RetryDial` in its sixth, and `Bridge` in its second.
    let options = [1, 2, 5]
        .map(|number| ami::options(channel.fact("Data"), number))
        .concat();
    let has_limit = options
        .iter()
        .any(|option| option.starts_with("L(") || option.starts_with("S("))
        || !["", "0"].contains(&channel.fact("TimeToHangup"));
    match channel.monitor {
        _ if !channel.is_followed => Err(Reason::Unwatched),
        _ if channel.unanswered > 0 || channel.fact("Uniqueid").is_empty() => Err(Reason::Changing),
        _ if has_limit && !Mutation::TimeLimitIsIgnored.is_on() => Err(Reason::TimeLimit),
        _ if channel.is_in_script => Err(Reason::Script),
        Monitor::Unsupported => Err(Reason::UnknownRecording),
        // Asterisk has events for `MixMonitor` only since 16.20.
        Monitor::NoEvent if !channel.fact("MIXMONITOR_FILENAME").is_empty() => Err(Reason::UnknownRecording),
        _ if recording(channel).is_some_and(|recording| !recording.can_go_on()) => Err(Reason::UnknownRecording),
        Monitor::Running { .. } if channel.muted.contains(&true) && !Mutation::MuteIsIgnored.is_on() => {
            Err(Reason::MutedRecording)
        }
        _ => Ok(()),
    }
}

fn recording(channel: &Channel) -> Option<Recording> {
    let Monitor::Running { options } = &channel.monitor else {
        return None;
    };
    let file = channel.fact("MIXMONITOR_FILENAME").to_owned();
    Some(Recording {
        file,
        options: options.clone(),
    })
}

/// Returns where a caller goes who leaves the queue without an agent.
fn after_queue(channel: &Channel) -> String {
    if channel.fact("Context") == QUEUE_CONTEXT {
        return channel.fact("HOLDFAST_NEXT").to_owned();
    }
    let priority = channel
        .fact("Priority")
        .parse::<u32>()
        .map_or(1, |present| present.saturating_add(1));
    format!("{},{},{priority}", channel.fact("Context"), channel.fact("Exten"))
}

/// Returns the plan of the channel with this name. `dialog_of` finds the far end's Call-ID from that of Asterisk.
pub(super) fn plan(
    channels: &Channels,
    name: &str,
    dialog_of: impl Fn(&str) -> Option<String>,
) -> Result<Plan, Reason> {
    let chain = chain(channels, name)?;
    chain.iter().try_for_each(|channel| ensure_restorable(channel))?;
    let (own, last) = (chain[0], chain[chain.len() - 1]);
    if own.fact(ENDPOINT).is_empty() {
        return Err(Reason::OtherTransport);
    }
    let mut variables = Vec::from_iter(FROM_STATUS.map(|(name, fact)| (name, own.fact(fact).to_owned())));
    variables.extend(COPIED.map(|name| (name, own.fact(name).to_owned())));
    let goal = if last.bridge.is_none() {
        variables.push(("HOLDFAST_NEXT", after_queue(last)));
        Goal::Queue(last.fact("Data").to_owned())
    } else {
        let partner = last.call_id().and_then(dialog_of).ok_or(Reason::OtherTransport)?;
        let rank = |channel: &Channel| (!channel.runs_dialplan(), channel.fact("Uniqueid").to_owned());
        if rank(own) < rank(last) {
            Goal::Dial(partner)
        } else {
            Goal::Answer(partner)
        }
    };
    // The Local channels are left out of the restored call, so the caller takes over their recordings.
    let recorded = match goal {
        Goal::Answer(_) => &chain[..1],
        Goal::Dial(_) => &chain[..chain.len() - 1],
        Goal::Queue(_) => &chain[..],
    };
    if goal.partner().is_none() || matches!(goal, Goal::Dial(_)) {
        variables.extend(CALL_RECORD.map(|name| (name, own.fact(name).to_owned())));
        // Local channels prevent direct media, and the parties may not reach each other. A change of the volume
        // prevents it too.
        if chain.len() > 2 || !own.fact("HOLDFAST_RELAYS").is_empty() {
            variables.extend([("VOLUME(TX)", "0".to_owned()), ("HOLDFAST_RELAYS", "1".to_owned())]);
        }
        // A transfer through DTMF would otherwise look for its target in the context of the restored call.
        if own.fact("TRANSFER_CONTEXT").is_empty() && own.fact(FEATURES).contains('T') {
            variables.push(("TRANSFER_CONTEXT", own.first_context.clone()));
        }
    }
    variables.retain(|(_, value)| !value.is_empty());
    // FreePBX's record of an inbound call has the extension that it has chosen.
    let numbers = [own.fact("EXTTOCALL"), &own.first_extension, own.fact("Exten")];
    Ok(Plan {
        goal,
        endpoint: own.fact(ENDPOINT).to_owned(),
        extension: numbers
            .into_iter()
            .find(|number| !["", "s"].contains(number))
            .unwrap_or("s")
            .to_owned(),
        codecs: own.fact("Nativeformats").trim_matches(['(', ')']).replace('|', ","),
        features: own
            .fact(FEATURES)
            .chars()
            .filter(|letter| "THKWX".contains(*letter))
            .collect(),
        variables: variables
            .into_iter()
            .map(|(name, value)| (name.to_owned(), value))
            .collect(),
        recordings: recorded.iter().filter_map(|channel| recording(channel)).collect(),
    })
}
