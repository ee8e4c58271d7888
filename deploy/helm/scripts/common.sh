# shellcheck shell=sh
# The chart prepends this file to the other scripts. They may use only the programs of Debian's slim image.
set -eu

fail() {
    echo "$1" >&2
    exit 1
}

# Runs a command up to five times, because it fails during an election. Moving replicas changes leaders.
retry() {
    for _ in 1 2 3 4; do
        if "$@"; then return 0; fi
        sleep 2
    done
    "$@"
}

# Turns JSON into one line per value, after the keys and indexes that lead to it: "shards 0 leader 2".
flatten() {
    grep -oE '"([^"\\]|\\.)*"|[][{}:,]|[^][{}:," ]+' | awk '
        $0 == "{" || $0 == "[" { kind[++depth] = $0; key[depth] = 0; is_key = ($0 == "{"); next }
        $0 == "}" || $0 == "]" { depth--; is_key = 0; next }
        $0 == "," { if (kind[depth] == "[") key[depth]++; else is_key = 1; next }
        $0 == ":" { next }
        { gsub(/^"|"$/, "") }
        is_key { key[depth] = $0; is_key = 0; next }
        { for (i = 1; i <= depth; i++) printf "%s ", key[i]; print }'
}

# Prints the flattened status from the node at $1. `meridian status` also fails if it prints a shard that is down.
status() {
    json=$(meridian status --json --address "$1") || [ -n "$json" ] || return 1
    printf '%s\n' "$json" | flatten
}

# Prints "SHARD LEADER COMMITTED NODE STATE APPLIED INDEXES_BEHIND" for each replica in a flattened status.
# Unknown values are "null".
replicas() {
    awk '
        $1 == "shards" && NF == 4 { shard[$2, $3] = $4 }
        $1 == "shards" && $3 == "replicas" { replica[$2, $4, $5] = $6; shard_of[$2, $4] = $2 }
        END {
            for (r in shard_of) {
                s = shard_of[r]
                print shard[s, "name"], shard[s, "leader"], shard[s, "committed_index"],
                    replica[r, "node"], replica[r, "state"], replica[r, "applied_index"], replica[r, "indexes_behind"]
            }
        }'
}

# Prints "NODE ADDRESS REPLICAS STATE" for each node, as the leader of the meta group knows them, through the node at $1.
nodes() {
    json=$(timeout 5 meridian node list --json --address "$1") || return 1
    printf '%s\n' "$json" | flatten | awk '
        { row = $1; field = $2; sub(/^[^ ]+ [^ ]+ /, ""); node[row, field] = $0; rows = row + 1 }
        END { for (n = 0; n < rows; n++) print node[n, "id"], node[n, "address"], node[n, "replicas"], node[n, "state"] }'
}

# Sets `seed` to the first node of MERIDIAN_JOIN that reaches the leader of the meta group, and `members` to its `nodes`.
find_seed() {
    for seed in $(echo "$MERIDIAN_JOIN" | tr , ' '); do
        # shellcheck disable=SC2034
        if members=$(nodes "$seed"); then return 0; fi
    done
    return 1
}

# Selects from `nodes` those whose pods a StatefulSet with REPLICAS pods does not have.
surplus() {
    awk -v prefix="$STATEFUL_SET-" -v suffix=".$PEER_DOMAIN:7400" -v replicas="$REPLICAS" '
        { ordinal = substr($2, length(prefix) + 1) + 0 }
        $2 == prefix ordinal suffix && ordinal >= replicas && !/declared lost/'
}

# Prints the `cluster` or the `node` to which the data directory belongs.
identity() {
    awk -v field="$1" '$1 == field { print $2 }' "$MERIDIAN_DATA/identity"
}
