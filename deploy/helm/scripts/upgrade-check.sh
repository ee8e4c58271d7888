# shellcheck shell=sh disable=SC2154
# Fails while a replica is missing or far behind. A StatefulSet waits only for the pods that it has updated.

advice="To upgrade regardless, set hooks.upgradeCheck=false"
retry find_seed || fail "no node reaches the leader of the meta group. $advice"
leaving=$(echo "$members" | surplus | awk '{ printf " %s", $1 }')
report=$(status "$seed")
missing=$(echo "$report" | replicas | awk -v leaving="$leaving " '
    $2 == "null" && !seen[$1]++ { print "shard " $1 " has no leader" }
    index(leaving, " " $4 " ") { next }
    $5 != "open" { print "node " $4 " does not run its replica of shard " $1; next }
    $7 == "true" { print "node " $4 " is building search indexes of shard " $1 }
    $2 != "null" && $3 - $6 > 10000 { print "node " $4 " is " ($3 - $6) " entries behind in shard " $1 }')
[ -z "$missing" ] || fail "$missing
$advice"
echo "all replicas are running"
