# shellcheck shell=sh
# Settings of the Kamailio profile. Keep this file the same on all nodes, and run `holdfast pbx restart` after a change.

# The address that phones use, if a router maps it one-to-one to the VIP. Empty means that they use the VIP.
export PUBLIC_ADDRESS="{public_address}"

# The realm of digest authentication. The stored password hashes depend on it, so add all subscribers again after a change.
export SIP_REALM=pbx

# The UDP ports for audio. Each call takes four.
export RTP_PORT_MIN=30000
export RTP_PORT_MAX=39999

# Whether every call is recorded: on or off.
export RECORD_CALLS=off

# The directory that holds postgresql/, redis/ and recordings/. Calls survive a failover only if it is the mount.
export STATE_DIR="${HOLDFAST_KAMAILIO_STATE_DIR:-${HOLDFAST_MOUNT:-}}"

# PostgreSQL listens only on this abstract Unix socket, and identifies its clients by their Unix user.
export PGHOST=@holdfast-kamailio
