#!/bin/sh
# Tests the package $1 in a temporary overlay of the root file system: installs it, runs the broker
# with the unit's command, then removes and purges it. Run as root in a new mount namespace:
#
#   unshare --mount --pid --fork sh deploy/debian/try.sh danube.deb
set -eu

fail() {
    echo "error: $*" >&2
    exit 1
}

package=$(readlink -f "$1")
# The overlay is kept in memory and disappears with the mount namespace.
mount -t tmpfs -o size=2g danube-try /mnt
mkdir /mnt/upper /mnt/work /mnt/root
mount -t overlay -o lowerdir=/,upperdir=/mnt/upper,workdir=/mnt/work danube-try /mnt/root
mount -t proc proc /mnt/root/proc
mount --bind /dev /mnt/root/dev
cp "$package" /mnt/root/danube.deb
# Stop dpkg from starting the service, because the chroot has no init system.
printf '#!/bin/sh\nexit 101\n' >/mnt/root/usr/sbin/policy-rc.d
chmod +x /mnt/root/usr/sbin/policy-rc.d
in_copy() { chroot /mnt/root env -i PATH=/usr/sbin:/usr/bin:/sbin:/bin HOME=/root "$@"; }

before=$(in_copy sh -c 'ls -d /etc/danube /var/lib/danube /usr/bin/danube /usr/share/doc/danube 2>/dev/null' || true)
[ -z "$before" ] || fail "the package is already installed: $before"

echo "-- install"
# Slim images configure dpkg to leave out documentation.
in_copy dpkg --path-include='/usr/share/doc/danube/*' --install /danube.deb
[ "$(in_copy stat -c '%U:%G %a' /var/lib/danube)" = 'danube:danube 710' ] || fail 'wrong owner or mode of the data directory'
in_copy dpkg-query --show --showformat='${Depends}' danube | grep -qw ca-certificates || fail 'no dependency on ca-certificates'
in_copy danube version --json
for file in edge.md mqtt.md lakehouse.md connectors.md examples/edge.yml examples/lakehouse.yml; do
    in_copy test -s "/usr/share/doc/danube/$file" || fail "$file was not installed"
done
in_copy danube-lakehouse --check --config /usr/share/doc/danube/examples/lakehouse.yml
in_copy test -L /etc/systemd/system/multi-user.target.wants/danube.service || fail 'the service is not enabled'

echo "-- check the systemd unit"
if in_copy sh -c 'command -v systemd-analyze' >/dev/null; then
    in_copy systemd-analyze verify danube.service
    # Exposure is scored from 0 to 10 (unprotected). The threshold is in tenths, so 25 means 2.5.
    in_copy systemd-analyze security --offline=true --threshold=25 --no-pager danube.service | tail -1
fi

echo "-- run the unit's command"
run_as=$(in_copy sed -n 's/^ExecStart=//p' /usr/lib/systemd/system/danube.service)
sed -i 's/:6650$/:0/; s/:8080$/:0/' /mnt/root/etc/danube/danube.yml
mkfifo /mnt/stdout
# Each command execs the next, so $! is the process id of the broker itself.
(exec chroot /mnt/root env -i PATH=/usr/sbin:/usr/bin:/sbin:/bin setpriv --reuid=danube --regid=danube --clear-groups --inh-caps=-all --no-new-privs \
    sh -c "cd /var/lib/danube && exec $run_as") >/mnt/stdout 2>/mnt/log &
broker=$!
read -r ready_line </mnt/stdout
case $ready_line in
    'danube ready '*) echo "$ready_line" ;;
    *) cat /mnt/log >&2; fail "no ready line: $ready_line" ;;
esac
http=$(echo "$ready_line" | sed -n 's/.* http=http:\/\/\([^ ]*\).*/\1/p')
admin=$(echo "$ready_line" | sed -n 's/.* admin=\([^ ]*\).*/\1/p')
client=$(echo "$ready_line" | sed -n 's/.* broker=\([^ ]*\).*/\1/p')
in_copy danube health --http-addr "$http"
in_copy danube ctl --endpoint "$admin" topics create /default/jobs --intent task_queue
in_copy danube produce --service-addr "$client" --topic /default/jobs --message hello
kill -TERM "$broker"
wait "$broker" || fail "the broker did not exit cleanly: $(cat /mnt/log)"
[ "$(in_copy stat -c %U /var/lib/danube/wal)" = danube ] || fail 'the log is not owned by the user danube'
[ "$(in_copy stat -c %a /var/lib/danube)" = 700 ] || fail 'the data directory is not private'

echo "-- remove"
in_copy dpkg --remove danube
[ ! -e /mnt/root/usr/bin/danube ] || fail 'the binary was not removed'
[ ! -e /mnt/root/usr/bin/danube-lakehouse ] || fail 'the exporter was not removed'
[ -e /mnt/root/etc/danube/danube.yml ] || fail 'the configuration was deleted without a purge'
[ -d /mnt/root/var/lib/danube/wal ] || fail 'the stored messages were deleted'

echo "-- purge"
in_copy dpkg --purge danube
[ ! -e /mnt/root/etc/danube ] || fail 'the configuration was not purged'
[ -d /mnt/root/var/lib/danube/wal ] || fail 'the stored messages were deleted'
in_copy getent passwd danube >/dev/null || fail 'the user danube was deleted although its data remains'

echo "-- install and purge with an empty data directory"
rm -r /mnt/root/var/lib/danube
in_copy dpkg --install /danube.deb >/dev/null
in_copy dpkg --purge danube >/dev/null
[ ! -e /mnt/root/var/lib/danube ] || fail 'the empty data directory was not removed'
! in_copy getent passwd danube >/dev/null || fail 'the user danube was not removed'
left=$(in_copy sh -c 'find /bin /boot /etc /lib /opt /run /sbin /srv /usr /var -xdev -path /var/log -prune -o -name "*danube*" -newer /danube.deb -print' | head || true)
[ -z "$left" ] || fail "files remain after the purge: $left"
echo "the package installs, runs and uninstalls cleanly"
