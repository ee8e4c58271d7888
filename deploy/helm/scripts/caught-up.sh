# shellcheck shell=sh
# The startup probe: succeeds once this node's replicas have applied what their leaders had committed when it began,
# and have built the search indexes that other replicas have.
# /readyz does not wait for that, because a process can serve clients from the replicas of other nodes.

[ -e "$MERIDIAN_DATA/identity" ] || fail "the node has not joined a cluster yet"
node=$(identity node)
members=$(nodes "$MERIDIAN_ADDRESS") || fail "the node does not reach the leader of the meta group"
echo "$members" | awk -v node="$node" -v address="$MERIDIAN_ADDRESS" '
    $1 == node && $NF != "up" { print "the leader of the meta group lists this node as: " $0; exit 1 }
    $1 != node && $2 == address && $3 > 0 {
        print "node " $1 " had this address and still has replicas. If its volume is lost, run: meridian node remove " $1
        exit 1
    }'

report=$(status "$MERIDIAN_ADDRESS")
targets=$(echo "$report" | replicas | awk -v node="$node" '$4 == node { print "target", $1, $3 }')
# Waiting for a shard that the whole cluster has lost would keep the clients of all other shards out.
blocked=$(echo "$report" | awk '
    $1 == "blockers" && $3 == "shard" { shard[$2] = $4 }
    $1 == "blockers" && $3 == "only_redundancy" && $4 == "false" { is_severe[$2] }
    END { for (blocker in is_severe) print "blocked", shard[blocker] }')
# Under load a follower always lags a little, so it gets a moment to reach the targets.
for attempt in 1 2 3; do
    if [ "$attempt" -gt 1 ]; then
        sleep 0.3
        report=$(status "$MERIDIAN_ADDRESS")
    fi
    behind=$({ printf '%s\n' "$targets" "$blocked" && echo "$report" | replicas; } | awk -v node="$node" '
        $1 == "target" { target[$2] = $3; next }
        $1 == "blocked" { is_blocked[$2]; next }
        $4 != node || ($2 == "null" && $1 in is_blocked && ($5 == "open" || $5 == "stopped")) { next }
        $5 != "open" { print "the replica of shard " $1 " is " $5; next }
        $2 == "null" { print "shard " $1 " has no leader"; next }
        $7 == "true" { print "the replica of shard " $1 " is building search indexes"; next }
        !($1 in target) || target[$1] == "null" || $6 < target[$1] { print "the replica of shard " $1 " is behind" }')
    [ -n "$behind" ] || exit 0
done
fail "$behind"
