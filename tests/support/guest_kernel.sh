#!/busybox sh
# PID 1 of the guest that tests/support/guest_kernel.py boots. It runs the script `command` of the shared directory on a throwaway overlay
# of the host's read-only root. When it ends, the kernel panics and QEMU exits.
set -eu
/busybox mkdir -p /bin /host /scratch /merged
/busybox --install -s /bin
export PATH=/bin:/sbin:/usr/bin:/usr/sbin
for module in /*.ko; do insmod "$module"; done

from_host() { mkdir -p "$2" && mount -t 9p -o "trans=virtio,msize=262144,$3" "$1" "$2"; }
from_host root /host ro,cache=loose
mount -t tmpfs none /scratch
mkdir /scratch/changes /scratch/work
mount -t overlay -o lowerdir=/host,upperdir=/scratch/changes,workdir=/scratch/work none /merged
cd /merged
for pair in proc:proc sysfs:sys devtmpfs:dev tmpfs:run; do
    mount -t "${pair%:*}" none "${pair#*:}"
done
from_host modules lib/modules ro,cache=loose
from_host shared run/shared rw
mkdir -p etc/modprobe.d dev/shm
ln -s /proc/self/fd dev/fd
ln -s fd/0 dev/stdin
printf 'options bonding max_bonds=0\noptions dummy numdummies=0\n' > etc/modprobe.d/guest.conf
ip link set lo up

exec switch_root /merged /bin/sh -c 'sh /run/shared/command < /dev/null > /run/shared/output 2>&1'
