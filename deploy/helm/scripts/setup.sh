# shellcheck shell=sh disable=SC2154
# Creates the cluster unless it exists, and sets the region's endpoints.

if [ -n "$INIT_ADDRESS" ]; then
    meridian init --address "$INIT_ADDRESS" --shards "$INIT_SHARDS" --replication "$INIT_REPLICATION" --wait 10m
fi
if [ -n "$ENDPOINTS" ]; then
    # Another release may have yet to create the cluster. The Job's deadline ends the wait.
    # shellcheck disable=SC2086
    until find_seed && meridian endpoint set --address "$seed" "$REGION" $ENDPOINTS; do
        sleep 1
    done
fi
