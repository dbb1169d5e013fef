#!/usr/bin/env bash
# Takes the README's screenshot, docs/ui.png: runs the demo, powers a server off, and opens the web UI in Chromium.
# shellcheck source=scripts/lib.sh
. "$(dirname "$0")/lib.sh"
cd "$repo"

scripts/host.sh require machines rust
command -v chromium >/dev/null || die "Chromium is not installed" "scripts/setup.sh test-slow"

# Prints the first match in the log of a background job, as soon as there is one.
await_output() { # JOB PATTERN
    until grep -soP -m1 "$2" "target/$1.log"; do
        kill -0 "${background[$1]}" 2>/dev/null || die "the job \`$1\` has ended" "its log is target/$1.log"
        sleep 1
    done
}

say "running the demo (log: target/screenshot-demo.log)"
rm -f target/screenshot-{demo,ui}.log
beside screenshot-demo scripts/demo.sh --hold
# The demo's script that runs a command in its virtual LAN.
lan=$(await_output screenshot-demo "^  '\K.*/lan(?='$)")
"$lan" muster status --wait >/dev/null

say "powering mini-pc-3 off"
# The connection may end before the command returns.
"$lan" ssh 10.77.0.13 poweroff || true
deadline=$((SECONDS + 300))
until "$lan" muster status | grep '^mini-pc-3 .*silent' >/dev/null; do
    [ $SECONDS -lt $deadline ] || die "mini-pc-3 has not become silent"
    sleep 2
done

beside screenshot-ui "$lan" muster ui --no-open
url=$(await_output screenshot-ui '^http://\S+')
# The demo needs root, and Chromium does not start as root with its sandbox. It reaches only the virtual LAN.
"$lan" timeout 120 chromium --headless --no-sandbox --disable-gpu --disable-quic --no-first-run --disable-sync \
    --disable-background-networking --disable-component-update --disable-dev-shm-usage --no-proxy-server \
    --user-data-dir="$(dirname "$lan")/chromium" --hide-scrollbars --window-size=1200,910 --virtual-time-budget=1500 \
    --screenshot="$repo/target/ui.png" "$url" 2>target/screenshot-chromium.log ||
    die "Chromium has failed" "its log is target/screenshot-chromium.log"
cp target/ui.png docs/ui.png

end_background
wait
say "wrote docs/ui.png"
