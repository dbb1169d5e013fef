#!/usr/bin/env bash
# `make soak`: runs the tests that take hours, part by part, and continues after a failure. soak-parts.sh lists the parts.
#
#   soak.sh [PART...]             runs these parts, or all
#   soak.sh --resume [PART...]    the same, without those whose last run has passed
#   soak.sh --list [PART...]      only prints the last results
#
# It succeeds only if all selected parts have passed. target/soak has their logs and results.
# shellcheck source=scripts/lib.sh
. "$(dirname "$0")/lib.sh"
cd "$repo"

results=target/soak
parts=() selected=()
declare -A commands=()
part() { # NAME COMMAND...
    parts+=("$1")
    commands[$1]=$(printf '%q ' "${@:2}")
}
# shellcheck source=scripts/soak-parts.sh
. scripts/soak-parts.sh

main() {
    local mode='' name failed=()
    for name in "$@"; do
        case $name in
        --resume | --list) mode=$name ;;
        *)
            [[ $name && ${commands[$name]:-} ]] || die "unknown part \`$name\`" "scripts/soak.sh --list names them"
            selected+=("$name")
            ;;
        esac
    done
    [ ${#selected[@]} != 0 ] || selected=("${parts[@]}")
    if [ "$mode" = --list ]; then print_table && return; fi

    scripts/host.sh require machines rust
    mkdir -p $results
    exec 7>$results/lock
    flock --nonblock 7 || die "another soak is running in this checkout" "scripts/soak.sh --list shows its progress"
    logged target/setup.log scripts/setup.sh 7>&-
    # All at once, so that an interrupted run is never completed with the results of an earlier one.
    if [ "$mode" != --resume ]; then
        for name in "${selected[@]}"; do rm -f "$results/$name.result"; done
    fi
    trap 'stop 130' INT
    trap 'stop 143' TERM HUP
    for name in "${selected[@]}"; do
        if ! has_passed "$name"; then run_part "$name" 7>&-; fi
        has_passed "$name" || failed+=("$name")
    done
    print_table
    [ ${#failed[@]} = 0 ] ||
        die "${#failed[@]} of ${#selected[@]} parts failed; see $results/PART.log" "make soak PARTS=\"${failed[*]}\" repeats them"
}

has_passed() { grep -qs '^passed ' "$results/$1.result"; }

run_part() { # NAME
    local started=$SECONDS result=passed commit
    commit=$(git describe --always --dirty 2>/dev/null) || commit=-
    say "$1 is running (log: $results/$1.log)"
    echo "unfinished - $commit" >"$results/$1.result"
    # As a job, a part ends at its first failed command. In a condition, bash would ignore `set -e`.
    beside "soak/$1" eval "${commands[$1]}"
    wait $! || result=FAILED
    echo "$result $(((SECONDS - started + 30) / 60)) $commit" >"$results/$1.result"
    [ $result = passed ] || tail -n 20 "$results/$1.log" >&2
    say "$1 $result after $((SECONDS - started)) s"
}

stop() { # EXIT-CODE
    end_background
    wait
    print_table
    say "interrupted; to continue, add RESUME=1 to \`make soak\`"
    exit "$1"
}

print_table() {
    local name result minutes commit
    print_row PART RESULT MINUTES COMMIT
    for name in "${selected[@]}"; do
        result="not run" minutes=- commit=-
        [ ! -s "$results/$name.result" ] || read -r result minutes commit <"$results/$name.result"
        print_row "$name" "$result" "$minutes" "$commit"
    done
}
print_row() { printf '%-18s %-10s %7s  %s\n' "$@"; }

main "$@"
