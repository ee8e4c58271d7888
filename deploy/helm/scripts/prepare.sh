# shellcheck shell=sh disable=SC2154
# Renames the data directory of a removed node, so that the pod joins as a new node. It deletes nothing.
# As an init container it runs once per pod: a node that is removed while it runs does not rejoin by itself.

[ -e "$MERIDIAN_DATA/identity" ] || exit 0
node=$(identity node)
if ! find_seed; then
    echo "no other node reaches a quorum, so the pod starts as node $node"
    exit 0
fi
if echo "$members" | grep -q "^$node "; then
    echo "node $node is a member of the cluster"
    exit 0
fi
cluster=$(identity cluster)
report=$(status "$seed")
echo "$report" | grep -qx "cluster $cluster" || fail "$MERIDIAN_DATA belongs to the cluster $cluster, but $seed does not"
mv --no-target-directory "$MERIDIAN_DATA" "$MERIDIAN_DATA.removed-node-$node"
echo "node $node was removed: its files are in $MERIDIAN_DATA.removed-node-$node, and the pod joins as a new node"
