# Follows services.sh. Installs the MariaDB 11.8 of Debian 13, with the libraries that it needs, from this machine's mirror.
mirror=$(chroot "$root" apt-get indextargets --format '$(REPO_URI)' 'Label: Debian' | head -n 1)
echo "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] $mirror trixie main" >"$root/etc/apt/sources.list.d/trixie.list"
printf '#!/bin/sh\nexit 101\n' >"$root/usr/sbin/policy-rc.d"
chmod 755 "$root/usr/sbin/policy-rc.d"
chroot "$root" apt-get update -q
chroot "$root" apt-get install -y -q --no-install-recommends -t trixie mariadb-server mariadb-backup mariadb-client-compat openssh-server
chroot "$root" apt-get clean
rm "$root/usr/sbin/policy-rc.d"
