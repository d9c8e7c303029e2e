#!/usr/bin/env bash
# Starts a node on ARM from a backup that x86-64 wrote. Usage: fixture.sh FILE PROGRAM_FOR_X86
#
# It runs through release/isolated.sh. `check.sh` describes a release's backup.
set -Eeuo pipefail
trap '((BASH_SUBSHELL)) || { echo "line $LINENO failed: $BASH_COMMAND" && tail ./*.log; } >&2' ERR
file=$1 x86=$2 FIXTURE=${1%/*}
export PATH=$WORK/bin:$PATH QUORATE_ENDPOINTS=127.0.0.1:7401 QUORATE_TIMEOUT=30s

# Replays the whole log of the stopped node, and prints the digest of the result. Usage: replay PROGRAM BACKUP
replay() {
    local last
    last=$({ "$1" backup save /dev/null --data-dir data || true; } 2>&1 | sed -n 's/.*last index //p')
    "$1" backup save "$2" --data-dir data ${last:+--until "$last"} &>>replay.log && "$x86" backup verify "$2" 2>>replay.log | grep '^digest '
}

has_the_same_state_on_both() {
    local on_x86 on_arm
    on_x86=$(replay "$x86" x86.qrb)
    on_arm=$(replay quorate arm.qrb)
    [[ $on_arm == "$on_x86" ]]
}

cp "$file" backup.qrb
quorate node --data-dir data --listen $QUORATE_ENDPOINTS --peer-listen 127.0.0.1:7411 \
    --initial-cluster 1=127.0.0.1:7411 --restore backup.qrb 2>node.log &
node=$!
until curl --silent --fail --noproxy '*' http://127.0.0.1:7421/readyz >/dev/null; do
    kill -0 $node
    sleep 0.1
done
export QUORATE_TOKEN_FILE=$FIXTURE/admin.token
SECONDS=0 # Its deadline counts from here.
source "$FIXTURE/check.sh"
quorate cluster scrub | grep intact

# x86-64 also reads what ARM has written.
kill $node
wait $node
has_the_same_state_on_both
