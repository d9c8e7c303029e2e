# Runs in a new network namespace, the host. A second one stands for a container or another machine.
# Usage: trial.sh COMPOSE_FILE
set -euxo pipefail
compose=$1
GUEST=10.89.0.2

ip link set lo up
unshare --net sh -c 'touch guest; exec sleep 600' &
inside=(nsenter --target $! --net)
until [[ -e guest ]]; do sleep 0.1; done
ip link add host type veth peer name guest netns $!
ip address add 10.89.0.1/24 dev host
ip link set host up
"${inside[@]}" sh -c "ip link set lo up; ip address add $GUEST/24 dev guest; ip link set guest up"

mkdir volume
start() {
    : >log
    (cd volume && exec "${inside[@]}" quorate "$@") >log 2>&1 &
    running=$!
    until grep -q Ctrl-C log; do kill -0 $running; sleep 0.2; done
    page=$(sed -n 's/^Web page: //p' log)
}
stop() { kill $running; wait $running; }
is_closed() { ! (: </dev/tcp/$GUEST/$1); }
code() { curl --silent --location --output /dev/null --write-out '%{http_code}' "$@"; }

# Usage: try_clients HOST
try_clients() {
    grep 'has full access' log
    for port in 7411 7412 7413; do is_closed $port; done
    for port in 7401 7402 7403; do quorate --endpoints "$1:$port" lock acquire job -- true; done
    [[ $(code --data '{"key":"YQ=="}' "$1:7431/v3/kv/put") == 200 ]]
    echo hello | kcat -b "$1:7441" -P -t greetings
    [[ $(kcat -b "$1:7442" -C -t greetings -e -q) == hello ]]

    [[ $page == "http://$1:7400/?token="* ]]
    [[ $(code "$1:7400/api/info") == 403 ]]
    [[ $(code --header 'Host: localhost' --cookie quorate-7400=wrong "$1:7400/api/info") == 403 ]]
    [[ $(code --cookie-jar jar "${page}0") == 403 ]]
    [[ $(code --cookie-jar jar "$page") == 200 ]]
    [[ $(code --cookie jar "$1:7400/api/info") == 200 ]]
    [[ $(code --cookie jar --header 'Origin: http://other.example' "$1:7400/api/info") == 403 ]]
    quorate --endpoints "$1:7401" status --strict
}

# Another machine.
[[ $("${inside[@]}" quorate up --expose 10.89.0.1 2>&1) == *'does not lead to this machine'* ]]
start lab --expose $GUEST --no-open
try_clients $GUEST
stop

# A container, with the ports that the Compose file publishes.
for range in $(sed -n 's/^ *- 127.0.0.1:\([0-9-]*\):\1 .*/\1/p' "$compose"); do
    for port in $(seq "${range%-*}" "${range#*-}"); do
        socat "TCP-LISTEN:$port,bind=127.0.0.1,fork" "TCP:$GUEST:$port" &
    done
done
start $(sed -n 's/^ *command: //p' "$compose")
try_clients 127.0.0.1
"${inside[@]}" quorate node --data-dir volume/quorate-data/node-4 --join 127.0.0.1:7411 --insecure-listen \
    --listen $GUEST:7404 --peer-listen 127.0.0.1:7414 --admin-listen 127.0.0.1:7424 2>joined.log &
joined=$!
until quorate --endpoints $GUEST:7404 kv put a b; do kill -0 $joined; done
stop

# The flag does not outlast its run, not even in a node that has joined.
[[ $(cd volume && "${inside[@]}" quorate up 2>&1) == *'node 4 still runs'* ]]
kill -9 $joined
wait $joined || true
start up
for port in 7400 7401 7404 7411 7421 7431 7441; do is_closed $port; done
stop
