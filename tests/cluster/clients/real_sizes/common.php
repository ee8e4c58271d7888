<?php

// What the PHP programs share.

declare(strict_types=1);

const BATCH = 1000;

/**
 * Runs the steps that the command line names: URL SIZE STEP...
 *
 * @param array<string, callable(): void> $steps
 */
function run(array $steps): void
{
    foreach (array_slice($_SERVER['argv'], 3) as $name) {
        $steps[$name]();
    }
}

function size(): int
{
    return (int) $_SERVER['argv'][2];
}

/** @return list<list<int>> The numbers from 1 to `$count`. */
function batches(int $count): array
{
    return array_chunk(range(1, $count), BATCH);
}

/** @return array<string, mixed> The server, in the form of Laravel's configuration. A reply may take an hour. */
function server(): array
{
    $url = parse_url($_SERVER['argv'][1]);
    $login = [$url['user'], $url['pass']];
    return ['host' => $url['host'], 'port' => $url['port'], 'password' => $login, 'read_timeout' => 3600];
}

function expect(mixed $found, mixed $wanted): void
{
    if ($found !== $wanted) {
        throw new RuntimeException(json_encode($found) . ', not ' . json_encode($wanted));
    }
}

/** phpredis throws no exception for most error replies. */
function expectNoError(Redis $client): void
{
    expect($client->getLastError(), null);
}
