#!/bin/sh
# Changes SSH and the firewall without ever locking the operator out. `arm SECONDS FIREWALL FILE…` saves the files and
# sets a timer that restores them, `apply` loads what was written, and `disarm` stops the timer once a new login has
# worked. FIREWALL is nftables, ufw or firewalld.
set -eu
KEPT=/var/lib/nodehost/kept
DIGEST=/var/lib/nodehost/nft.sha256
UNIT=nodehost-rollback

keep() {
    number=0
    for file in "$@"; do
        number=$((number + 1))
        echo "$file" >> "$KEPT/files"
        if [ -e "$file" ]; then cp -p "$file" "$KEPT/$number"; fi
    done
    # Only this table is ever changed, so only it has to come back.
    printf 'table inet nodehost\ndelete table inet nodehost\n' > "$KEPT/ruleset"
    nft list table inet nodehost >> "$KEPT/ruleset" 2> /dev/null || true
    if [ "$firewall" = nftables ] && [ -e /etc/nftables.conf ] && ! grep -q 'table inet nodehost' /etc/nftables.conf; then
        cp -p /etc/nftables.conf /etc/nftables.conf.before-nodehost
    fi
    echo "$firewall" > "$KEPT/firewall"
    systemctl is-enabled "$firewall" > "$KEPT/enabled" 2> /dev/null || true
}

put_back() {
    number=0
    while read -r file; do
        number=$((number + 1))
        if [ -e "$KEPT/$number" ]; then cp -p "$KEPT/$number" "$file"; else rm -f "$file"; fi
    done < "$KEPT/files"
}

reload_front_end() {
    case "$firewall" in
    ufw) ufw reload > /dev/null && LC_ALL=C ufw status | grep -x 'Status: active' > /dev/null ;;
    firewalld) firewall-cmd --check-config > /dev/null && firewall-cmd --reload > /dev/null ;;
    esac
}

reload_ssh() {
    if systemctl is-active --quiet ssh.socket; then
        # Ubuntu: systemd itself listens, on ports that a generator takes from sshd's configuration.
        systemctl daemon-reload
        systemctl restart ssh.socket
    else
        systemctl reload-or-restart ssh.service
    fi
}

case "${1:-}" in
arm)
    seconds=$2 firewall=$3
    shift 3
    systemctl stop $UNIT.timer $UNIT.service 2> /dev/null || true
    systemctl reset-failed $UNIT.timer $UNIT.service 2> /dev/null || true
    rm -rf "$KEPT"
    mkdir -p -m 0700 "$KEPT"
    keep "$@"
    cp "$0" "$KEPT/guard"
    systemd-run --quiet --collect --unit=$UNIT --on-active="$seconds" --timer-property=AccuracySec=1s /bin/sh "$KEPT/guard" rollback
    ;;
apply)
    /usr/sbin/sshd -t
    ports=$(/usr/sbin/sshd -T | sed -n 's/^port //p' | sort -u | tr '\n' ' ')
    if [ "$ports" != "$2 " ]; then
        echo "sshd would listen on ${ports}instead of $2: another file sets Port" >&2
        exit 1
    fi
    firewall=$(cat "$KEPT/firewall")
    systemctl enable --quiet "$firewall"
    if [ "$firewall" = nftables ]; then
        nft -f /etc/nftables.conf
    else
        reload_front_end
        # Left from the time before the host's owner switched firewalls.
        nft delete table inet nodehost 2> /dev/null || true
    fi
    reload_ssh
    ;;
disarm)
    systemctl stop $UNIT.timer
    # Stopping the timer does not stop a rollback that has begun, so wait for it: it removes the saved state.
    exec 9> /run/$UNIT.lock
    flock 9
    [ -d "$KEPT" ]
    rm -rf "$KEPT"
    nft -s list table inet nodehost 2> /dev/null | sha256sum | cut -d' ' -f1 > "$DIGEST"
    ;;
rollback)
    # The timer and the role may both get here.
    exec 9> /run/$UNIT.lock
    flock 9
    [ -d "$KEPT" ] || exit 0
    put_back
    nft -f "$KEPT/ruleset" || nft delete table inet nodehost || true
    firewall=$(cat "$KEPT/firewall") status=0
    if [ "$(cat "$KEPT/enabled")" != enabled ]; then systemctl disable --quiet "$firewall" || status=1; fi
    # SSH returns to its old port even if the firewall fails.
    reload_front_end || status=1
    reload_ssh
    rm -rf "$KEPT"
    exit $status
    ;;
*)
    echo "usage: $0 arm SECONDS FIREWALL FILE… | apply PORT | disarm | rollback" >&2
    exit 2
    ;;
esac
