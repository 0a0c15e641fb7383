#!/bin/sh
# Changes SSH and the firewall without locking the operator out.
#
#   arm SECONDS FIREWALL PORT FILE…   saves the files. A timer restores them, and so does the next boot.
#                                     FIREWALL is nftables, ufw or firewalld, and PORT is the one of the present login.
#   hold COMMAND…                     restarts the timer and runs the command, unless the host has rolled back
#   trial PORT                        loads what was written, and checks that SSH listens on the port
#   apply PORT                        the same, if that is its only port
#   disarm                            makes the change permanent
#   rollback                          restores the files, and sees to it that SSH listens
set -eu
KEPT=/var/lib/nodehost/kept
ARMED=$KEPT/armed.sh # a copy of this script, which exists while a change is unconfirmed
DIGEST=/var/lib/nodehost/nft.sha256
INCLUDED=/etc/nftables.nodehost.conf
UNIT=nodehost-rollback
SPARE=nodehost-sshd

fail() {
    echo "$*" >&2
    exit 1
}

listens() {
    grep -qsE "^ *[0-9]+: [0-9A-F]+:$(printf %04X "$1") [0-9A-F:]+ 0A " /proc/net/tcp /proc/net/tcp6
}

listens_soon() {
    for _ in $(seq 25); do
        listens "$1" && return
        sleep 0.2
    done
    return 1
}

is_enabled() {
    [ "$(systemctl is-enabled "$1" 2> /dev/null)" = enabled ]
}

check_sshd() {
    mkdir -p -m 0755 /run/sshd # it is removed whenever ssh.service stops
    /usr/sbin/sshd -t
}

sshd_ports() {
    /usr/sbin/sshd -T | sed -n 's/^port //p' | sort -u
}

save_state() {
    rm -rf "$KEPT"
    mkdir -p -m 0700 "$KEPT"
    # Only this table is ever changed, so only it has to come back.
    printf 'table inet nodehost\ndelete table inet nodehost\n' > "$KEPT/ruleset"
    nft list table inet nodehost >> "$KEPT/ruleset" 2> /dev/null || true
    if [ "$firewall" = nftables ] && [ -e /etc/nftables.conf ] && ! grep -q nodehost /etc/nftables.conf; then
        cp -p --backup=numbered /etc/nftables.conf /etc/nftables.conf.before-nodehost
    fi
    echo "$firewall" > "$KEPT/firewall"
    if listens "$port"; then echo "$port"; else sshd_ports | head -n 1; fi > "$KEPT/port"
    if systemctl is-active --quiet ssh.socket; then echo socket; else echo service; fi > "$KEPT/ssh"
    : > "$KEPT/files"
}

save_files() {
    for file in "$@"; do
        if grep -qxF "$file" "$KEPT/files"; then continue; fi
        if [ -e "$file" ]; then cp -p "$file" "$KEPT/$(($(wc -l < "$KEPT/files") + 1))"; fi
        echo "$file" >> "$KEPT/files"
        mkdir -p "${file%/*}"
    done
    sync "$KEPT"/*
}

restore_files() {
    number=0
    while read -r file; do
        number=$((number + 1))
        if [ -e "$KEPT/$number" ]; then cp -p "$KEPT/$number" "$file"; else rm -f "$file"; fi || status=1
    done < "$KEPT/files"
}

# Drops the saved state, once the files would survive a power cut.
forget() {
    while read -r file; do
        sync "$file" "${file%/*}" 2> /dev/null || true
    done < "$KEPT/files"
    rm "$ARMED"
    sync "$KEPT"
    rm -rf "$KEPT"
    systemctl stop $UNIT.timer 2> /dev/null || true
}

hold() {
    [ -e "$ARMED" ] || fail "the rollback timer has expired: run the command again"
    # An interrupted `arm` may have left no timer.
    if systemctl is-active --quiet $UNIT.timer; then systemctl restart $UNIT.timer; fi
    firewall=$(cat "$KEPT/firewall")
}

reload_front_end() {
    case "$firewall" in
    ufw) ufw reload > /dev/null && LC_ALL=C ufw status | grep -x 'Status: active' > /dev/null ;;
    firewalld) firewall-cmd --check-config > /dev/null && firewall-cmd --reload > /dev/null ;;
    esac
}

load_firewall() {
    if [ "$firewall" != nftables ]; then
        reload_front_end
        # Left from the time before the host's owner switched firewalls.
        nft delete table inet nodehost 2> /dev/null || true
    elif grep -qF "$INCLUDED" /etc/nftables.conf; then
        nft -f "$INCLUDED" # the owner's file may flush Docker's tables
    else
        nft -f /etc/nftables.conf
    fi
}

# The argument is `socket` or `service`. Open sessions stay. A reload would end an sshd whose port is systemd's.
restart_ssh() {
    check_sshd || return
    systemctl daemon-reload
    systemctl reset-failed ssh.socket ssh.service 2> /dev/null || true
    systemctl stop $SPARE ssh.socket ssh.service 2> /dev/null || true
    systemctl start "ssh.$1"
}

load() {
    load_firewall
    # As after a boot, so that the new login proves that too.
    if is_enabled ssh.socket; then restart_ssh socket; else restart_ssh service; fi
    listens_soon "$1" || fail "SSH does not listen on port $1: see ListenAddress in /etc/ssh, and /etc/default/ssh"
}

restore_ssh() {
    port=$(cat "$KEPT/port")
    restart_ssh "$(cat "$KEPT/ssh")"
    listens_soon "$port" && return
    # The owner may have edited the configuration since sshd last read it.
    echo "SSH did not return to port $port, so $SPARE.service serves that until the next boot" >&2
    check_sshd && systemd-run --quiet --collect --unit=$SPARE --property=KillMode=process /usr/sbin/sshd -D -p "$port"
    listens_soon "$port"
}

# The timer may expire during any other command.
exec 9> /run/$UNIT.lock
flock 9

case "${1:-}" in
arm)
    seconds=$2 firewall=$3 port=$4
    shift 4
    check_sshd
    # After an interrupted run, the state from before that one is the last that is known to work.
    [ -e "$ARMED" ] || save_state
    save_files "$@"
    systemctl enable --quiet --no-reload nodehost-recover.service
    install "$0" "$ARMED"
    sync "$ARMED" "$KEPT" /etc/systemd/system/multi-user.target.wants
    systemctl stop $UNIT.timer $UNIT.service 2> /dev/null || true
    systemctl reset-failed $UNIT.timer $UNIT.service 2> /dev/null || true
    systemd-run --quiet --collect --unit=$UNIT --on-active="$seconds" --timer-property=AccuracySec=1s \
        --timer-property=StartLimitIntervalSec=0 /bin/sh "$ARMED" rollback
    ;;
hold)
    hold
    shift
    "$@"
    ;;
trial)
    hold
    load "$2"
    ;;
apply)
    hold
    check_sshd
    [ "$(sshd_ports)" = "$2" ] || fail "sshd would listen on $(sshd_ports | xargs) instead of $2: another file sets Port"
    load "$2"
    ;;
disarm)
    hold
    systemctl enable --quiet "$firewall"
    is_enabled ssh.socket || is_enabled ssh.service || systemctl enable --quiet ssh.service
    forget
    nft -s list table inet nodehost 2> /dev/null | sha256sum | cut -d' ' -f1 > "$DIGEST"
    ;;
rollback)
    [ -e "$ARMED" ] || exit 0
    set +e # each step is worth trying, even if another one fails
    firewall=$(cat "$KEPT/firewall") status=0
    restore_files
    nft -f "$KEPT/ruleset" || nft delete table inet nodehost
    reload_front_end || status=1
    restore_ssh || status=1
    forget
    exit $status
    ;;
*)
    echo "usage: $0 arm | hold | trial | apply | disarm | rollback" >&2
    exit 2
    ;;
esac
