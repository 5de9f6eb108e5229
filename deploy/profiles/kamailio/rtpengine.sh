#!/bin/bash
# Runs or probes rtpengine, which relays and records the audio.
# Usage: rtpengine.sh start|probe
set -eu
# shellcheck source=/dev/null
. "${0%/*}/settings.sh"

control_port=2223

# Below the directory of the recordings, root would follow the links of this user.
as_rtpengine() {
    setpriv --reuid=rtpengine --regid=rtpengine --clear-groups "$@"
}

start() {
    local recordings=${STATE_DIR:?}/recordings
    local current=$recordings/current
    # rtpengine truncates the recording of each call that it restores. Renaming the directory keeps the earlier parts.
    if compgen -G "$current/pcaps/*" >/dev/null; then
        as_rtpengine mv --no-target-directory "$current" "$recordings/until-$(date --utc +%Y%m%dT%H%M%S.%NZ)"
    fi
    install -d -o rtpengine -g rtpengine -m 750 "$recordings"
    as_rtpengine install -d -m 750 "$current"
    ulimit -n "$(ulimit -Hn)"
    # rtpengine can crash on SIGTERM while it records, and a core dump would prolong the silence of a switchover.
    ulimit -c 0
    # The kernel module is not used (--table=-1). A thread relays no audio while it waits for a write to a recording, so
    # there are more threads than cores. A call without audio is ended after six minutes, which outlasts a hold.
    exec setpriv --reuid=rtpengine --regid=rtpengine --clear-groups \
        rtpengine --config-file=none --foreground --log-stderr --log-level=4 \
        --table=-1 --num-threads=16 --media-num-threads=1 --timeout=360 \
        --interface="${HOLDFAST_VIP:?}${PUBLIC_ADDRESS:+!$PUBLIC_ADDRESS}" \
        --port-min="$RTP_PORT_MIN" --port-max="$RTP_PORT_MAX" \
        --listen-ng="127.0.0.1:$control_port" --redis=127.0.0.1:6379/0 --delete-delay=0 \
        --recording-method=pcap --recording-format=raw --recording-dir="$current"
}

# Succeeds if one in fifty audio ports has a full queue, and at least two. One flooded port is no reason to interrupt all calls.
has_full_queues() {
    ss --udp --all --numeric --no-header "src [${HOLDFAST_VIP:?}] and sport >= $RTP_PORT_MIN and sport <= $RTP_PORT_MAX" |
        awk '$2 >= 150000 { full++ } END { exit !(full > 1 && 50 * full >= NR) }'
}

# rtpengine answers from a cache if it has seen the cookie before, so each ping has a new one.
probe() {
    exec 3<>"/dev/udp/127.0.0.1/$control_port"
    printf '%s d7:command4:pinge' "probe-$$-$EPOCHREALTIME" >&3
    [[ $(dd bs=512 count=1 status=none <&3) == *4:pong* ]]
    # After writes have stalled for five seconds, rtpengine takes the queued packets for a loop, and never reads those ports
    # again. A restart restores the calls. The write waits for the end of the stall.
    if has_full_queues && as_rtpengine touch "$STATE_DIR/recordings/current" && sleep 0.3 && has_full_queues; then
        echo "rtpengine no longer reads its audio ports" >&2
        return 1
    fi
}

case ${1:-} in
start) start ;;
probe) probe ;;
*)
    echo "usage: $0 start|probe" >&2
    exit 2
    ;;
esac
