#!/usr/bin/env bash
# Starts a node on ARM from a backup or a data directory that x86-64 wrote. Usage: fixture.sh FILE PROGRAM_FOR_X86
#
# It runs through release/isolated.sh. `check.sh` describes a release's backup, and its directories `data` and `stopped`.
# tests/api/command_line/releases.rs has the stories of the other directories; here they must give equal, intact states.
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
    rm -f {x86,arm}.qrb
    on_x86=$(replay "$x86" x86.qrb)
    on_arm=$(replay quorate arm.qrb)
    [[ $on_arm == "$on_x86" ]]
}

flags=()
if [[ $file == *.qrb ]]; then
    cp "$file" backup.qrb
    flags=(--initial-cluster 1=127.0.0.1:7411 --restore backup.qrb)
else
    tar -xzf "$file"
    has_the_same_state_on_both
fi

quorate node --data-dir data --listen $QUORATE_ENDPOINTS --peer-listen 127.0.0.1:7411 "${flags[@]}" 2>node.log &
node=$!
until curl --silent --fail --noproxy '*' http://127.0.0.1:7421/readyz >/dev/null; do
    kill -0 $node
    sleep 0.1
done
if [[ ${file##*/} =~ ^(backup|data|stopped)\. ]]; then
    export QUORATE_TOKEN_FILE=$FIXTURE/admin.token
    SECONDS=0 # Its deadline counts from here.
    source "$FIXTURE/check.sh"
elif [[ -f admin.token ]]; then
    export QUORATE_TOKEN_FILE=admin.token
fi
quorate cluster scrub | grep intact

# x86-64 also reads what ARM has written.
kill $node
wait $node
has_the_same_state_on_both
