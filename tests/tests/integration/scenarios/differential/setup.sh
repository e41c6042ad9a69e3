# Installs the scripts that the cases use. Each records its calls in /srv/calls.
mkdir -m 777 /srv/calls
# There is no name server, and a lookup must not wait for one.
rm -f /etc/hosts /etc/resolv.conf
printf '127.0.0.1 localhost\n10.77.0.1 alpha\n10.77.0.2 beta\n' >/etc/hosts
printf 'auth 1\n1 sha1 a-key-for-the-test\n' >/etc/ha.d/authkeys
chmod 600 /etc/ha.d/authkeys

# script PATH TEXT
script() {
    printf '#!/bin/sh\n%s\n' "$2" >"$1"
    chmod 755 "$1"
}

# Notify scripts run concurrently, so the order of calls counts only for each name.
for name in notify state group; do
    script /srv/$name 'umask 0; IFS=,; echo "$(id -un) $*" >>/srv/calls/${0##*/}'
done

# `check NAME` fails while /srv/NAME.down exists. Only its first call is recorded.
script /srv/check 'IFS=,
[ -e "/srv/$1.down" ] && exit 1
[ -e "/srv/calls/check-$1" ] || echo "$(id -un) $*" >"/srv/calls/check-$1"'

# A daemon. `daemon start` runs it as a unit, with the command line `/srv/proxy 86400`.
cp /bin/sleep /srv/proxy
script /srv/daemon 'case $1 in
start) systemd-run --quiet --collect --unit "proxy$2" /srv/proxy 86400 ;;
stop) systemctl stop "proxy$2" ;;
esac'

# Resource scripts of heartbeat. Only the calls that change something are recorded.
for path in /etc/ha.d/resource.d/first /etc/ha.d/resource.d/second /etc/init.d/third; do
    script $path 'IFS=,; name=${0##*/}
for verb; do :; done
case $verb in
start) : >/run/$name ;;
stop) rm /run/$name 2>/dev/null || exit 0 ;;
*) [ -e /run/$name ] && echo running && exit; echo stopped; exit 3 ;;
esac
echo "$(id -un) $name,$*" >>/srv/calls/resources'
done
