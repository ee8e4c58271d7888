<?php

// Symfony's cache, with phpredis: php symfony.php URL SIZE STEP...

declare(strict_types=1);

use Symfony\Component\Cache\Adapter\AdapterInterface;
use Symfony\Component\Cache\Adapter\RedisAdapter;
use Symfony\Component\Cache\Adapter\RedisTagAwareAdapter;

require 'Symfony/Component/Cache/autoload.php';
require __DIR__ . '/common.php';

$server = server();
$client = new Redis();
$client->connect($server['host'], $server['port']);
$client->setOption(Redis::OPT_READ_TIMEOUT, $server['read_timeout']);
$client->auth($server['password']);

$plain = new RedisAdapter($client, 'shop', 86400);
$tagged = new RedisTagAwareAdapter($client, 'shop');

// The products are flushed, and the users must stay.
$fill = function (AdapterInterface $cache): void {
    foreach (['products' => size(), 'users' => BATCH] as $kind => $count) {
        foreach (batches($count) as $numbers) {
            foreach ($cache->getItems(array_map(fn (int $number): string => "$kind.$number", $numbers)) as $item) {
                $item->set('page of ' . $item->getKey());
                $cache->saveDeferred($cache instanceof RedisTagAwareAdapter ? $item->tag($kind) : $item);
            }
            expect($cache->commit(), true);
        }
    }
};

run([
    'fill' => fn () => $fill($plain),
    'flush_prefix' => fn () => expect([$plain->clear('products.'), $client->dbSize()], [true, BATCH]),
    // Symfony scans from the client. Other caches, such as that of WordPress, send the loop to the server.
    'flush_prefix_in_script' => function () use ($client): void {
        $script = <<<'LUA'
            local page, removed = {'0'}, 0
            repeat
                page = redis.call('SCAN', page[1], 'MATCH', ARGV[1])
                for _, key in ipairs(page[2]) do
                    removed = removed + redis.call('DEL', key)
                end
            until page[1] == '0'
            return removed
            LUA;
        $removed = $client->eval($script, ['shop:products.*']);
        expectNoError($client);
        expect($removed, size());
    },
    'fill_tagged' => fn () => $fill($tagged),
    // The set of the other tag stays too.
    'flush_tag' => fn () => expect([$tagged->invalidateTags(['products']), $client->dbSize()], [true, BATCH + 1]),
]);
expectNoError($client);
