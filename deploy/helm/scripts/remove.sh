# shellcheck shell=sh disable=SC2154
# Removes the nodes whose pods the StatefulSet has deleted. It waits until they have stopped, because a removed node
# exits without `shutdown_delay`, while Services still send it clients.

until find_seed && ! echo "$members" | surplus | grep ' up$'; do
    sleep 1
done
leaving=$(echo "$members" | surplus | awk '{ print $1 }')
[ -n "$leaving" ] || echo "no node has to be removed"
for node in $leaving; do
    retry meridian node remove --address "$seed" --yes "$node"
done
