# Follows services.sh. Installs $NEWER of Debian 13, with the libraries that they need, from this machine's mirror.
mirror=$(chroot "$root" apt-get indextargets --format '$(REPO_URI)' 'Label: Debian' | head -n 1)
echo "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] $mirror trixie main" >"$root/etc/apt/sources.list.d/trixie.list"
printf '#!/bin/sh\nexit 101\n' >"$root/usr/sbin/policy-rc.d"
chmod 755 "$root/usr/sbin/policy-rc.d"
# A machine has one PostgreSQL cluster.
rm -rf "$root"/etc/postgresql/* "$root"/var/lib/postgresql/*
chroot "$root" apt-get update -q
chroot "$root" apt-get install -y -q --no-install-recommends -t trixie $NEWER
chroot "$root" apt-get clean
rm "$root/usr/sbin/policy-rc.d"
# A new cluster avoids the ports that this machine uses.
find "$root/etc" -name postgresql.conf -exec sed -i 's/^port = .*/port = 5432/' {} +
