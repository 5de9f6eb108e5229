#!/bin/sh
# Keeps the PBX's addresses on this server, and makes the first of each interface the source of what it sends there.
# `holdfast leave` has installed this for pbx-address.service. It does not need Holdfast.
# Usage: pbx-address once|always ADDRESS/PREFIX INTERFACE [ADDRESS/PREFIX INTERFACE]...
set -fu

keep() {
    all=" $*" seen=
    while [ $# -ge 2 ]; do
        wanted=$1 address=${1%/*} device=$2 family=-4 flag='brd +'
        shift 2
        # An address on a link that is down would make ifup fail.
        [ -n "$(ip link show dev "$device" up)" ] || continue
        case $address in
        *:*) family=-6 flag=nodad ;;
        # A second address with the network's prefix would answer this server's own programs from the first.
        *) [ -z "$(ip -oneline address show dev "$device" to "$wanted")" ] || wanted=$address/32 ;;
        esac
        # shellcheck disable=SC2086 # The flag may have two words.
        [ -n "$(ip -oneline address show dev "$device" to "$address")" ] || ip address add "$wanted" dev "$device" $flag
        case $seen in *" $device$family "*) continue ;; esac
        seen="$seen $device$family "
        ip $family -oneline route show dev "$device" | while read -r route; do
            case $route in fe80:* | 169.254.* | *linkdown* | *expires* | *nhid*) continue ;; esac
            source=${route#* src }
            case $all in *" ${source%% *}/"*) continue ;; esac
            # shellcheck disable=SC2086 # The route consists of several words. The last `src` counts.
            ip $family route change $route dev "$device" src "$address"
        done
    done
}

mode=$1
shift
keep "$@"
# A network manager removes the address when it restarts or loses the link.
while [ "$mode" = always ] && sleep 1; do
    keep "$@"
done
