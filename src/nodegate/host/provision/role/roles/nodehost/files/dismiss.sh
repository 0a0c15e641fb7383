#!/bin/sh
# Removes a user and kills its processes. Its files stay, readable by root only, because the uid may be reused.
home=$(getent passwd "$1" | cut -d: -f6)
loginctl disable-linger "$1" 2> /dev/null
pkill -KILL -u "$1"
userdel --force "$1" || exit 1
if [ -d "$home" ]; then chown root:root "$home" && chmod 0700 "$home"; fi
