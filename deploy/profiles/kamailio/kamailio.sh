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

# Kamailio first stores an answered dialog with a timeout in the past, and corrects that when the ACK arrives. If the
# database is slow, the ACK can come too early for the correction, and the next start would end the dialog. Such dialogs get
# Kamailio's default lifetime of 12 hours. The wrapper in /usr/bin would delay the start by loading Perl.
for psql in /usr/lib/postgresql/*/bin/psql; do :; done
(cd / && exec setpriv --reuid=kamailio --regid=kamailio --clear-groups "$psql" --no-psqlrc --quiet --dbname=kamailio \
    --command='UPDATE dialog SET timeout = start_time + 43200 WHERE timeout < start_time + 60') ||
    echo "The timeouts of the stored dialogs could not be checked. Kamailio starts anyway." >&2

# The configuration arrives on standard input, because the user kamailio may have no access to this directory.
exec setpriv --reuid=kamailio --regid=kamailio --clear-groups \
    /usr/sbin/kamailio -DD -E -m 128 -M 16 -Y /run -f - \
    --substdef="!VIP_HOST!$(sip_host "${HOLDFAST_VIP:?}")!g" \
    --substdef="!PUBLIC_HOST!$(sip_host "${PUBLIC_ADDRESS:-$HOLDFAST_VIP}")!g" \
    --substdef="!SIP_REALM!$SIP_REALM!g" \
    --substdef="!RECORD_CALLS!$RECORD_CALLS!g" \
    <"${0%/*}/kamailio.cfg"
