#!/bin/sh
# Process 1 of a host, in namespaces of its own: mounts the host's disk and keeps its services running. See host.py.
# Usage, in the directory of that disk: init.sh HOSTNAME BINARIES LOGS
set -eu
[ $$ = 1 ] || { echo 'init.sh must be process 1 of a new PID namespace' >&2; exit 2; }
name=$1
echo "$name" > /proc/sys/kernel/hostname

# What the host needs of this host moves to /run first, because the later mounts may hide its original place.
mkdir -p run lib log
mount -n -t tmpfs run run
mkdir run/disk run/bin run/logs run/cgroup run/pids run/stopped run/sysctl
mount -n --bind . run/disk
mount -n --bind "$2" run/bin
mount -n --bind "$3" run/logs
has_kubelet() { [ -e services/kubelet ] || [ -e services/k3s ]; }
! has_kubelet || mount -n --rbind /sys/fs/cgroup run/cgroup
mount -n --move run /run
cd /run/disk
mount -t sysfs sysfs /sys

if has_kubelet; then
    mount --bind lib /var/lib
    mount --bind log /var/log
    mount --move /run/cgroup /sys/fs/cgroup
    # The kubelet would change these sysctls for the whole host. It gets copies.
    for sysctl in vm/overcommit_memory vm/panic_on_oom kernel/panic kernel/panic_on_oops kernel/keys/root_maxkeys kernel/keys/root_maxbytes; do
        cat "/proc/sys/$sysctl" > "/run/sysctl/${sysctl##*/}"
        mount --bind "/run/sysctl/${sysctl##*/}" "/proc/sys/$sysctl"
    done
    [ ! -e boot.sh ] || . ./boot.sh
    mount --make-rshared /
fi
[ ! -e gateway ] || ip route replace default via "$(cat gateway)"

set +e
for script in services/*; do
    service=${script##*/}
    while :; do
        if [ ! -e "/run/stopped/$service" ] && [ ! -e "$service.disabled" ]; then
            PATH=/run/bin:$PATH sh "$script" >> "/run/logs/$name-$service.log" 2>&1 &
            echo $! > "/run/pids/$service"
            wait $!
            echo $? >> "$service.exits"  # For start_failures.py.
            rm "/run/pids/$service"
        fi
        sleep 1
    done &
done

# Freeze and thaw. Process -1 is every other process of this PID namespace, containers included.
trap 'kill -STOP -1' USR1
trap 'kill -CONT -1' USR2
echo booted
while :; do wait; done
