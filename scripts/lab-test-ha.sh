# shellcheck shell=bash disable=SC2154
# The parts of scripts/lab-test for the image's defaults and for deploy/compose-ha. They use the functions and variables of that script.

is_healthy() {
    [ "$(docker inspect --format '{{.State.Health.Status}}' "$1")" = healthy ]
}
# succeeds COMMAND…: runs a condition without showing its output.
succeeds() {
    "$@" >/dev/null 2>&1
}
# run_container [OPTION…] IMAGE [ARGUMENT…]: starts a container with its client ports published, and prints its ID.
run_container() {
    docker run --detach --label meridian.lab-test --health-interval 1s \
        --publish 127.0.0.1:16379:6379 --publish 127.0.0.1:18079:8079 "$@"
}
# Sets REDIS_URL, KV_REST_API_URL and KV_REST_API_TOKEN: create_database CONTAINER [OPTION OF `db env`…]
create_database() {
    local container=$1
    shift
    quietly docker exec "$container" meridian db create shop
    docker exec "$container" meridian db env shop "$@" >"$folder/shop.env" 2>"$folder/env.log" || fail "db env: $(cat "$folder/env.log")"
    # shellcheck source=/dev/null
    . "$folder/shop.env"
    counter=0
    within_a_minute says_at_url PONG ping
}
says_at_url() {
    [ "$(redis-cli --no-auth-warning -u "$REDIS_URL" "${@:2}" 2>&1)" = "$1" ]
}
# Increments a counter with both protocols, often enough to reach each of three nodes. No request may fail.
increment() {
    local round reply
    for round in 1 2 3; do
        reply=$(redis-cli --no-auth-warning -u "$REDIS_URL" incr n 2>&1) || fail "Redis, round $round: $reply"
        [ "$reply" = $((++counter)) ] || fail "Redis, round $round: $reply instead of $counter"
        reply=$(curl --silent --show-error --header "Authorization: Bearer $KV_REST_API_TOKEN" "$KV_REST_API_URL/incr/n")
        [ "$reply" = "{\"result\":$((++counter))}" ] || fail "HTTP, round $round: $reply instead of $counter"
    done
}

test_image_defaults() {
    local container address status=0
    echo "=== lab: the image's defaults"
    container=$(run_container "$MERIDIAN_IMAGE")
    within_a_minute is_healthy "$container"
    ! succeeds docker exec "$container" meridian health --ready || fail "a node without a cluster is ready"
    quietly docker exec "$container" meridian init
    within_a_minute succeeds docker exec "$container" meridian health --ready
    [[ $(redis-cli -p 16379 ping 2>&1) == *DENIED* ]] || fail "protected mode admits a client outside the container"
    address=$(docker inspect --format '{{range .NetworkSettings.Networks}}{{.IPAddress}}{{end}}' "$container")
    curl --silent --noproxy '*' --output /dev/null "http://$address:7400" || status=$?
    [ "$status" = 7 ] || fail "the administration port is not closed: curl exits with $status"
    docker cp "$container:/etc/ssl/certs/ca-certificates.crt" "$folder/roots.pem"
    grep -q 'BEGIN CERTIFICATE' "$folder/roots.pem" || fail "the image has no root certificates"
    quietly docker rm --force --volumes "$container"

    container=$(run_container --env MERIDIAN_PASSWORD "$MERIDIAN_IMAGE")
    quietly docker exec "$container" meridian init
    create_database "$container" --host redis://127.0.0.1:16379 --host http://127.0.0.1:18079
    increment
    quietly docker rm --force --volumes "$container"

    container=$(run_container "$MERIDIAN_IMAGE" dev --bind 0.0.0.0)
    within_a_minute says 16379 OK set greeting hello
    within_a_minute is_healthy "$container"
    quietly docker rm --force --volumes "$container"
}

has_endpoints() {
    [[ $(docker exec "$1" meridian endpoint list 2>&1) == *":$HTTP_PORT"* ]]
}
# Whether three nodes are up, and the meta group and the shard have all their replicas.
is_complete() {
    local status
    status=$(docker exec "$1" meridian status 2>&1) &&
        [ "$(grep -c ' up ' <<<"$status")" = 3 ] && [ "$(grep -c ' ok$' <<<"$status")" = 2 ]
}

follows_source() {
    [[ $(docker exec "$1" meridian migrate status 2>&1) == *following* ]]
}
# The number of keys comes from the leader's last report, which may be older than the migration.
shows_migrated_key() {
    [[ $(docker exec "$1" meridian db show old --json) == *'"keys":1'[,\}]* ]]
}
# Backs up, restores and migrates in a container, whose root is read-only: test_operations CONTAINER
test_operations() {
    local node=$1 source=redis://$NETWORK_PREFIX.1:16380 server
    echo "=== lab: back up, restore and migrate in a container"
    quietly docker exec "$node" meridian backup schedule /backups/scheduled
    quietly docker exec "$node" meridian backup create /backups/manual
    quietly docker exec "$node" meridian backup restore /backups/manual --db shop --as copy
    grep -q '^copy: created, 1 keys' "$folder/command.log" || fail "the restore: $(cat "$folder/command.log")"
    timeout 300 redis-server --bind "$NETWORK_PREFIX.1" --port 16380 --protected-mode no --save '' --dir "$folder" \
        --repl-diskless-sync-delay 0 >/dev/null &
    server=$!
    within_a_minute succeeds redis-cli -u "$source" set greeting hello
    quietly docker exec "$node" meridian db create old
    docker exec --detach "$node" meridian migrate start "$source" --db old
    within_a_minute follows_source "$node"
    quietly docker exec "$node" meridian migrate cutover old
    quietly docker exec "$node" meridian migrate finish old
    kill "$server"
    within_a_minute shows_migrated_key "$node"
}

test_three_nodes() {
    local node replacement client
    echo "=== lab: three nodes behind HAProxy"
    # A copy with its own name, secrets, ports and network, so that a cluster that runs from the checkout is left alone.
    local -x COMPOSE_PROJECT_NAME=meridian-ha-test REDIS_PORT=16379 HTTP_PORT=18079 NETWORK_PREFIX=172.29.75
    mkdir "$folder/ha"
    cp deploy/compose-ha/{compose.yml,create-secrets,haproxy.cfg} "$folder/ha"
    # `end` runs outside this function, so it needs these in the file.
    sed -e "s/^COMPOSE_PROJECT_NAME=.*/COMPOSE_PROJECT_NAME=$COMPOSE_PROJECT_NAME/" \
        -e "s/^#KEY_FILE=/KEY_FILE=/" -e "s/^NETWORK_PREFIX=.*/NETWORK_PREFIX=$NETWORK_PREFIX/" deploy/compose-ha/.env >"$folder/ha/.env"
    project=$folder/ha
    "$project/create-secrets"
    quietly in_project up --detach
    node=$(in_project ps --quiet node-1)
    within_a_minute has_endpoints "$node"
    within_a_minute is_complete "$node"
    create_database "$node"
    within_a_minute succeeds curl --fail "$KV_REST_API_URL/readyz"
    increment
    client=$(redis-cli --no-auth-warning -u "$REDIS_URL" client info)
    [[ $client == *" addr=$NETWORK_PREFIX.1:"* ]] || fail "the nodes do not see the address of the client: $client"

    test_operations "$node"

    echo "=== lab: kill a node"
    quietly docker kill "$node"
    increment
    quietly docker start "$node"
    within_a_minute is_complete "$node"

    echo "=== lab: replace a node under load"
    quietly in_project up --detach --no-deps --force-recreate node-2 &
    replacement=$!
    while kill -0 "$replacement" 2>/dev/null; do
        increment
        # Limits the load.
        sleep 0.2
    done
    wait "$replacement"
    within_a_minute is_complete "$node"

    echo "=== lab: replace all containers"
    quietly in_project down --timeout 0
    quietly in_project up --detach
    within_a_minute says_at_url "$counter" get n
    quietly in_project down --volumes --timeout 0
    project=
}
