#!/bin/sh
# Usage: TIMESTAMP UNIT… Checks for a few seconds that the services stay up. If one exits, prints its last log lines
# since TIMESTAMP.
moment=$1
shift
words() {
    # The program's own messages or, if there are none, systemd's. Omits stack frames, Java's startup note and lines
    # repeated on each restart. Five lines, because the report shows six including the unit's name.
    journalctl "$@" --since="@$moment" --no-pager --quiet --output=cat | grep -v -e '^[[:space:]]*at ' -e '^NOTE: Picked up JDK' |
        awk '!said[$0]++' | tail -n 5
}
for _ in 1 2 3 4 5 6; do
    sleep 1
    for unit in "$@"; do
        state=$(systemctl show "$unit" --property=ActiveState,SubState,NRestarts --value | tr '\n' ' ')
        case "$state" in
        *failed* | *auto-restart* | "active running "[1-9]* | [1-9]*)
            echo "$unit does not stay up:" >&2
            journalctl --sync 2> /dev/null || true # the last lines may not be flushed yet
            said=$(words "_SYSTEMD_UNIT=$unit")
            echo "${said:-$(words "--unit=$unit")}" >&2
            exit 1
            ;;
        esac
    done
done
