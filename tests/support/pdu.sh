#!/bin/sh
# Stands in for snmpwalk, snmpget and snmpset of an APC rack PDU; link or copy it under those names.
#
# Beside it, the file off-N means that outlet N is off, and stuck-N that it ignores commands. The script "changed", if
# there is one, runs after each command.
cd "$(dirname "$0")" || exit 1
for word; do
    case $word in .1.3.*) oid=$word ;; esac
done
outlet=${oid##*.}
case ${0##*/} in
snmpwalk)
    echo "$oid .1.3.6.1.4.1.318.1.3.4.5"
    exit
    ;;
snmpset)
    if [ ! -e "stuck-$outlet" ]; then
        if [ "$word" = 2 ]; then touch "off-$outlet"; else rm -f "off-$outlet"; fi
        [ ! -e changed ] || sh changed >>changed.log 2>&1
    fi
    ;;
esac
if [ -e "off-$outlet" ]; then echo "$oid 2"; else echo "$oid 1"; fi
