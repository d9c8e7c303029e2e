#!/usr/bin/env bash
# Prepares new namespaces as a fresh machine, and runs a script there in $WORK/NAME. Usage: isolated.sh NAME SCRIPT ARGUMENT...
#
# For arm64, the kernel passes each ARM program to $QEMU, also one that another starts, and also in an image.
# That rule exists only in a user namespace of this test, which needs Linux 6.7.
set -euo pipefail
(($$ == 1)) || { echo "run this through .ci/conformance" >&2 && exit 2; }

mkdir "$WORK/$1"
cd "$WORK/$1"
ip link set lo up
# This also hides the machine's systemd from the package's scripts.
mount -t tmpfs tmpfs /run
for folder in etc usr var; do
    mkdir -p /run/changes/$folder /run/overlay/$folder
    mount -t overlay overlay -o lowerdir=/$folder,upperdir=/run/changes/$folder,workdir=/run/overlay/$folder /$folder
done
export PATH=/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin
unset "${!QUORATE_@}"
[[ $ARCH == arm64 ]] || exec bash "${@:2}"

dpkg --add-architecture arm64
# Only a process outside can give the namespace all users, which the package and the images need.
read -r holder < <(exec unshare --user sh -c 'echo $$ && exec sleep infinity')
for map in uid_map gid_map; do
    echo "0 0 4294967295" >"/proc/$holder/$map"
done
# The start of an ELF file up to its machine, in which the ABI and the type may vary. With F, the kernel keeps QEMU open.
magic='\x7fELF\x02\x01\x01\x00\x00\x00\x00\x00\x00\x00\x00\x00\x02\x00\xb7\x00'
mask='\xff\xff\xff\xff\xff\xff\xff\x00\xff\xff\xff\xff\xff\xff\xff\xff\xfe\xff\xff\xff'
exec nsenter --user --target "$holder" unshare --mount bash -euc '
    mount -t binfmt_misc binfmt_misc /proc/sys/fs/binfmt_misc
    echo "$0" >/proc/sys/fs/binfmt_misc/register
    exec bash "$@"' ":arm64:M::$magic:$mask:$QEMU:F" "${@:2}"
