#!/bin/sh
# Usage: start|restart|reload|replace UNIT… Enables each unit, runs it, and prints a JSON line for it.
# `replace` is a restart in which the old process gets no chance to shut down.
set -e
how=$1
shift
for unit in "$@"; do
    systemctl enable --quiet "$unit"
    if [ "$how" = replace ]; then
        # No pause may follow the kill: systemd would start the unit by itself, and the restart would shut that one down.
        systemctl kill --signal=KILL "$unit" || true
        systemctl restart "$unit"
    else
        systemctl "$how" "$unit"
    fi
    echo "{\"item\": \"$unit\"}"
done
