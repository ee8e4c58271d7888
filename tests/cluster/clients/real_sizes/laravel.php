<?php

// Laravel's queue and tagged cache, with phpredis: php laravel.php URL SIZE STEP...

declare(strict_types=1);

use Illuminate\Cache\RedisStore;
use Illuminate\Cache\RedisTaggedCache;
use Illuminate\Cache\TagSet;
use Illuminate\Container\Container;
use Illuminate\Queue\RedisQueue;
use Illuminate\Redis\RedisManager;
use Illuminate\Support\Carbon;
use Illuminate\Support\Str;

require 'Illuminate/Cache/autoload.php';
require 'Illuminate/Queue/autoload.php';
require 'Illuminate/Redis/autoload.php';
require __DIR__ . '/common.php';

$start = 1_700_000_000;
Carbon::setTestNow(Carbon::createFromTimestamp($start));
mt_srand(1);
Str::createUuidsUsing(fn (): string => vsprintf('%s%s-%s-%s-%s-%s%s%s', str_split(md5((string) mt_rand()), 4)));

$redis = new RedisManager(new Container(), 'phpredis', ['default' => server()]);
$client = $redis->connection()->client();

$queue = new class ($redis) extends RedisQueue {
    /** Leaves a job as a worker does that dies after `pop()`. Laravel has no call that reserves jobs in bulk. */
    public function abandon(string $job, array $data, int $until): void
    {
        $payload = json_encode(['attempts' => 1] + $this->createPayloadArray($job, 'default', $data));
        $this->getConnection()->zadd($this->getQueue(null) . ':reserved', $until, $payload);
    }

    protected function getRandomId(): string
    {
        return md5((string) mt_rand());
    }

    // Carbon would take most of the program's time.
    protected function availableAt($delay = 0): int
    {
        static $times = [];
        return $times[$delay] ??= parent::availableAt($delay);
    }
};
$queue->setContainer(new Container());

$inBulk = function (int $count, callable $add) use ($redis): void {
    foreach (batches($count) as $numbers) {
        $redis->connection()->pipeline(fn () => array_map($add, $numbers));
    }
};
$job = 'App\Jobs\SendNewsletter';
// With 60 bytes of text, a payload has about 360.
$mail = fn (int $number, int $bytes = 60): array => ['text' => str_repeat('x', $bytes), 'to' => $number];

// One `pop()` moves all jobs that are due or whose reservation has run out.
$popAndRelease = function (int $count, int $attempts) use ($queue, $client, $start): void {
    Carbon::setTestNow(Carbon::createFromTimestamp($start + 7200));
    $popped = $queue->pop();
    expectNoError($client);
    expect([$popped?->attempts(), $client->lLen('queues:default')], [$attempts, $count - 1]);
    $popped->release(30);
    $queue->pop()->delete();
    expect($queue->size(), $count - 1);
};

// A tag's id is random, and is read from the server for every entry, which a pipeline cannot do.
$store = new RedisStore($redis, 'cache');
$tagged = fn (string $tag): RedisTaggedCache => new RedisTaggedCache($store, new class ($store, [$tag]) extends TagSet {
    public function tagId($name): string
    {
        return "id-of-$name";
    }
});

run([
    'schedule' => fn () => $inBulk(size(), fn (int $number) => $queue->later(3600, $job, $mail($number))),
    'fall_due' => fn () => $popAndRelease(size(), 1),
    // Long payloads that differ in few bytes collide in a hash function that samples its input.
    'schedule_long' => fn () => $inBulk(
        intdiv(size(), 10),
        fn (int $number) => $queue->later(3600, $job, $mail($number, 1200)),
    ),
    'fall_due_long' => fn () => $popAndRelease(intdiv(size(), 10), 1),
    'abandon' => fn () => $inBulk(size(), fn (int $number) => $queue->abandon($job, $mail($number), $start + 60)),
    'retry' => fn () => $popAndRelease(size(), 2),
    'drain' => fn () => expect([$queue->clear('default') >= size() - 1, $queue->size()], [true, 0]),
    'fill_cache' => function () use ($inBulk, $tagged): void {
        foreach (['products' => size(), 'users' => BATCH] as $tag => $count) {
            $cache = $tagged($tag);
            $inBulk($count, fn (int $number) => $cache->forever("item$number", "page $number"));
        }
    },
    'flush_tag' => function () use ($tagged): void {
        $tagged('products')->flush();
        expect([$tagged('products')->get('item1'), $tagged('users')->get('item1')], [null, 'page 1']);
    },
]);
expectNoError($client);
