#!/usr/bin/env bash
# Runs a command, and adds a line to the file MUSTER_CPU_TIMES, if that is set: CPU seconds, wall seconds, tier and name.
#
#   cpu-time.sh TIER NAME COMMAND...      with the name `--nextest`, it takes the test's name from nextest
#
# It counts in a control group of its own, because no parent learns the time of a killed container's processes. If it
# cannot create one, as without root, it counts only what a parent has waited for, and says so after the name.
set -u
tier=$1 name=$2
shift 2
# There is no name while nextest only lists the tests.
[ "$name" != --nextest ] || name=${NEXTEST_TEST_NAME:-}
if [ -z "${MUSTER_CPU_TIMES:-}" ] || [ -z "$name" ]; then exec "$@"; fi

mount=$(awk '$3 == "cgroup2" { print $2; exit }' /proc/mounts)
parent=$(sed -n 's/^0:://p' /proc/self/cgroup)
group=${parent%/}/muster-test-$$-$RANDOM
if [ -n "$mount" ] && { mkdir "$mount$group" && echo $$ >"$mount$group/cgroup.procs"; } 2>/dev/null; then
    export MUSTER_CGROUP=$group
fi

# Ctrl-C and nextest signal the whole process group. This script waits until the command has cleaned up.
trap : INT TERM
"$@"
code=$?

if [ "${MUSTER_CGROUP:-}" = "$group" ]; then
    echo $$ >"$mount$parent/cgroup.procs"
    ms=$(($(sed -n 's/^usage_usec //p' "$mount$group/cpu.stat") / 1000))
    # It stays if the command has left a process behind.
    find "$mount$group" -depth -type d -delete 2>/dev/null
else
    read -ra stat </proc/$$/stat
    ms=$(((stat[15] + stat[16]) * 1000 / $(getconf CLK_TCK))) name+=" (without orphans)"
fi
printf '%d.%d\t%d\t%s\t%s\n' $((ms / 1000)) $((ms % 1000 / 100)) $SECONDS "$tier" "$name" >>"$MUSTER_CPU_TIMES"
exit $code
