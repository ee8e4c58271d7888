# shellcheck shell=bash disable=SC2154
# The part of `scripts/lab-test --ha` that follows the image. It uses the functions and variables of that script.

in_project() {
    (cd "$project" && "${compose[@]}" "$@")
}
is_healthy() {
    [ "$(docker inspect --format '{{.State.Health.Status}}' "$1")" = healthy ]
}
is_ready() {
    in_project exec -T "$1" meridian health --ready >/dev/null 2>&1
}
has_endpoints() {
    [[ $(in_project exec -T node-1 meridian endpoint list) == *":$HTTP_PORT"* ]]
}
# Increments a counter through HAProxy with both protocols, often enough to reach every node.
counter=0
increment() {
    local round reply
    for round in 1 2 3; do
        reply=$(redis-cli --no-auth-warning -u "$REDIS_URL" incr n 2>&1) || true
        [ "$reply" = $((++counter)) ] || fail "Redis, round $round: $reply instead of $counter"
        reply=$(curl --silent --show-error --header "Authorization: Bearer $KV_REST_API_TOKEN" "$KV_REST_API_URL/incr/n")
        [ "$reply" = "{\"result\":$((++counter))}" ] || fail "HTTP, round $round: $reply instead of $counter"
    done
}

# Sets HAPROXY_IMAGE to an image of Debian's HAProxy if that of compose.yml cannot be fetched.
make_haproxy() {
    local usual release
    usual=$(sed -n 's/.*{HAPROXY_IMAGE:-\(.*\)}/\1/p' "$project/compose.yml")
    ! timeout 120 docker pull --quiet "$usual" >/dev/null 2>&1 || return 0
    command -v debootstrap >/dev/null || lacks "$usual cannot be fetched, and debootstrap is not installed"
    release=$(sed -n 's/^VERSION_CODENAME=//p' /etc/os-release)
    debootstrap --variant=minbase --include=haproxy "$release" "$folder/haproxy" >"$folder/debootstrap.log" 2>&1 ||
        lacks "$usual cannot be fetched, and not be made either: $(tail -1 "$folder/debootstrap.log")"
    export HAPROXY_IMAGE=localhost/meridian-test-haproxy
    made+=" $HAPROXY_IMAGE"
    tar -c -C "$folder/haproxy" . | docker import --change 'USER haproxy' - "$HAPROXY_IMAGE" >/dev/null
}

unset REDISCLI_AUTH
"$project/create-secrets"
[ -n "${HAPROXY_IMAGE:-}" ] || make_haproxy

echo "=== lab: the image's defaults"
single=$(docker run --detach --health-interval 1s --env MERIDIAN_CLIENT_ADVERTISE=127.0.0.1 \
    --publish "127.0.0.1:$REDIS_PORT:6379" "$MERIDIAN_IMAGE")
trap 'docker rm --force --volumes "$single" >/dev/null; end' EXIT
docker exec "$single" meridian init >/dev/null || fail "no cluster with the defaults: $(docker logs "$single" 2>&1)"
within_a_minute is_healthy "$single"
[[ $(redis-cli -p "$REDIS_PORT" ping 2>&1) == *DENIED* ]] || fail "protected mode admits a client outside the container"
address=$(docker inspect --format '{{range .NetworkSettings.Networks}}{{.IPAddress}}{{end}}' "$single")
! "$binary" status --address "$address" >/dev/null 2>&1 || fail "the administration port is open without a secret"
docker rm --force --volumes "$single" >/dev/null
trap end EXIT

echo "=== lab: three nodes behind HAProxy"
in_project up --detach >"$folder/up.log" 2>&1 || fail "the cluster does not start: $(cat "$folder/up.log")"
within_a_minute has_endpoints
in_project exec -T node-1 meridian db create shop >/dev/null
in_project exec -T node-1 meridian db env shop >"$folder/shop.env"
# shellcheck source=/dev/null
. "$folder/shop.env"
within_a_minute says "$REDIS_PORT" PONG --no-auth-warning -u "$REDIS_URL" ping
within_a_minute curl --silent --fail --output /dev/null "$KV_REST_API_URL/readyz"
increment

echo "=== lab: kill a node"
in_project kill node-1 2>/dev/null
increment
in_project start node-1 2>/dev/null
within_a_minute is_ready node-1

echo "=== lab: replace all containers"
in_project down >"$folder/down.log" 2>&1 || fail "the cluster does not stop: $(cat "$folder/down.log")"
in_project up --detach >"$folder/up.log" 2>&1 || fail "the cluster does not start again: $(cat "$folder/up.log")"
within_a_minute says "$REDIS_PORT" "$counter" --no-auth-warning -u "$REDIS_URL" get n
echo "=== lab: ok"
