# shellcheck shell=sh disable=SC2154
# Moves the replicas off the nodes whose pods the StatefulSet is about to delete. They keep serving clients.

retry find_seed || fail "no node reaches the leader of the meta group. If no pod is to be deleted, add --no-hooks"
leaving=$(echo "$members" | surplus | awk '{ printf " %s", $1 }')
if [ -z "$leaving" ]; then
    echo "no node has to be drained"
    exit 0
fi
staying=$(echo "$members" | awk -v leaving="$leaving " '
    !index(leaving, " " $1 " ") && !/ (drained,|being removed,|declared lost|replaced)/ { count++ }
    END { print count + 0 }')
[ "$staying" -ge "$REPLICATION" ] || fail "only $staying nodes would remain, but init.replication is $REPLICATION"
for node in $leaving; do
    retry meridian node drain --address "$seed" --yes "$node"
done
