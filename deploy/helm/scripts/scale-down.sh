# shellcheck shell=sh disable=SC2154
# Removes the nodes whose pods the StatefulSet is about to delete. Each removal first moves the node's replicas.

find_seed || fail "no node reaches the leader of the meta group. If the number of pods does not shrink, add --no-hooks"
leaving=$(echo "$members" | surplus)
[ -n "$leaving" ] || echo "no node has to be removed"
for node in $leaving; do
    meridian node remove --address "$seed" --yes "$node"
done
