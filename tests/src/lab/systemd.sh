# Boots systemd as process 1 of its own namespaces. Runs under `sh -e` with $PLACE, a directory on a tmpfs whose `dev`
# and `run` have files for those of the machine.
# Its files are this machine's, copied on write. Nothing of it reaches the machine. $LAYER may be an image with files that come over them.
# $HOST is its name if it has a network already.
root=$PLACE/root
mkdir -p "$root" "$PLACE/upper" "$PLACE/work" "$PLACE/image"
mount --make-rprivate /
lower=/
if [ -n "$LAYER" ]; then
    mount -o loop,ro "$LAYER" "$PLACE/image"
    lower=$PLACE/image/layer:/
fi
mount -t overlay overlay -o "lowerdir=$lower,upperdir=$PLACE/upper,workdir=$PLACE/work" "$root"
mount -t proc proc "$root/proc"
mount -o bind,ro "$root/proc/sys" "$root/proc/sys"
# Each boot has a number of its own.
cat /proc/sys/kernel/random/uuid >"$PLACE/boot_id"
mount --bind "$PLACE/boot_id" "$root/proc/sys/kernel/random/boot_id"
mount -t sysfs -o ro sysfs "$root/sys"
mount -t cgroup2 cgroup2 "$root/sys/fs/cgroup"
mount -t bpf bpf "$root/sys/fs/bpf"
mount -t tmpfs tmpfs "$root/dev"
for device in null zero full random urandom tty; do
    touch "$root/dev/$device"
    mount --bind "/dev/$device" "$root/dev/$device"
done
cp -a "$PLACE/dev/." "$root/dev"
mount -t tmpfs tmpfs "$root/run"
mount -t tmpfs tmpfs "$root/tmp"
cp -a "$PLACE/run/." "$root/run"
# The journal outlives the machine, for the logs of a failed test.
mkdir -p "$root/var/log/journal"
if [ -n "$HOST" ]; then
    echo "$HOST" >"$root/etc/hostname"
else
    ip link set lo up
    ip link add eth0 type veth peer name cable
    ip address add 10.0.0.1/24 dev eth0
    ip link set eth0 up
    ip link set cable up
fi
# As on a real machine: what is unmounted is gone for services that have mounts of their own, too.
mount --make-rshared "$root"
exec chroot "$root" /usr/bin/env -i container=x PATH=/usr/sbin:/usr/bin:/sbin:/bin /lib/systemd/systemd --unit=basic.target
