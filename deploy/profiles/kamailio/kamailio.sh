#!/bin/sh
# Runs Kamailio on the VIP with kamailio.cfg.
set -eu
# shellcheck source=/dev/null
. "${0%/*}/settings.sh"

# Prints an address as SIP writes it, with brackets around IPv6.
sip_host() {
    case $1 in
    *:*) echo "[$1]" ;;
    *) echo "$1" ;;
    esac
}

# The configuration arrives on standard input, because the user kamailio may have no access to this directory.
exec setpriv --reuid=kamailio --regid=kamailio --clear-groups \
    /usr/sbin/kamailio -DD -E -m 128 -M 16 -Y /run -f - \
    --substdef="!VIP_HOST!$(sip_host "${HOLDFAST_VIP:?}")!g" \
    --substdef="!PUBLIC_HOST!$(sip_host "${PUBLIC_ADDRESS:-$HOLDFAST_VIP}")!g" \
    --substdef="!SIP_REALM!$SIP_REALM!g" \
    --substdef="!RECORD_CALLS!$RECORD_CALLS!g" \
    <"${0%/*}/kamailio.cfg"
