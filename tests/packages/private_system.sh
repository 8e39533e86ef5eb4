# Usage: unshare --mount sh private_system.sh EMPTY_FOLDER SOURCE_TREE
#
# Makes a system in which packages can be installed without changing this machine, and which lacks
# the source tree. Prints "ready", and keeps the namespace until its standard input ends.
set -eu
layers=$1
tree=$2

mount -t tmpfs none "$layers"
# These may be mounts or links into /run, which are hidden below.
cp --dereference /etc/hosts /etc/resolv.conf "$layers"
for name in etc usr var; do
    mkdir "$layers/$name" "$layers/$name-work"
    mount -t overlay none "/$name" \
        -o "lowerdir=/$name,upperdir=$layers/$name,workdir=$layers/$name-work"
done
cp --remove-destination "$layers/hosts" "$layers/resolv.conf" /etc
# The package's scripts must not reach this machine's systemd.
mount -t tmpfs -o mode=755 none /run
mount -t tmpfs none "$tree"

echo ready
exec cat
