#!/bin/sh
# Usage: start|restart UNIT… Enables each unit, starts or restarts it, and prints a JSON line for it.
set -e
how=$1
shift
for unit in "$@"; do
    systemctl enable --quiet "$unit"
    systemctl "$how" "$unit"
    echo "{\"item\": \"$unit\"}"
done
