# Boots systemd as PID 1 in its own namespaces. Runs under `sh -e`. $SCRATCH is a directory on a tmpfs, with the
# initial contents of the machine's /dev and /run.
# The root is a copy-on-write overlay of the host's. $LAYER is an optional image with another layer.
# $HOST is the host name, if the machine already has a network.
root=$SCRATCH/root
mkdir -p "$root" "$SCRATCH/upper" "$SCRATCH/work" "$SCRATCH/image"
mount --make-rprivate /
lower=/
if [ -n "$LAYER" ]; then
    mount -o loop,ro "$LAYER" "$SCRATCH/image"
    lower=$SCRATCH/image/layer:/
fi
mount -t overlay overlay -o "lowerdir=$lower,upperdir=$SCRATCH/upper,workdir=$SCRATCH/work" "$root"
mount -t proc proc "$root/proc"
mount -o bind,ro "$root/proc/sys" "$root/proc/sys"
# Each boot gets its own boot id.
cat /proc/sys/kernel/random/uuid >"$SCRATCH/boot_id"
mount --bind "$SCRATCH/boot_id" "$root/proc/sys/kernel/random/boot_id"
mount -t sysfs -o ro sysfs "$root/sys"
mount -t cgroup2 cgroup2 "$root/sys/fs/cgroup"
mount -t bpf bpf "$root/sys/fs/bpf"
mount -t tmpfs tmpfs "$root/dev"
for device in null zero full random urandom tty; do
    touch "$root/dev/$device"
    mount --bind "/dev/$device" "$root/dev/$device"
done
cp -a "$SCRATCH/dev/." "$root/dev"
mount -t tmpfs tmpfs "$root/run"
mount -t tmpfs tmpfs "$root/tmp"
cp -a "$SCRATCH/run/." "$root/run"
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
# As on a real machine, unmounts propagate to services with their own mount namespace.
mount --make-rshared "$root"
exec chroot "$root" /usr/bin/env -i container=x PATH=/usr/sbin:/usr/bin:/sbin:/bin /lib/systemd/systemd --unit=basic.target
