<?php

// The Sentinel mode of Predis: php sentinel_predis.php HOST PORT FOLDER NAME USER PASSWORD [HOST:PORT...]
//
// It works like a web application: every request has a new client, and begins with a read. It serves requests until
// FOLDER/stop exists, and reads everything back. It retries nothing itself, and does not log in to the sentinels.

declare(strict_types=1);

require 'Predis/Autoloader.php';
Predis\Autoloader::register();

[, $host, $port, $folder, $name, $username, $password] = $argv;
$writesPerRequest = 5;
$sentinels = array_map(fn ($address) => "tcp://$address", ["$host:$port", ...array_slice($argv, 7)]);
$connect = fn () => new Predis\Client($sentinels, [
    'replication' => 'sentinel',
    'service' => $name,
    'parameters' => ['username' => $username, 'password' => $password],
]);
$check = function (Predis\Client $client, int $number): void {
    if ($client->get("predis:$number") !== (string) $number) {
        throw new RuntimeException("the acknowledged write $number is lost");
    }
};

for ($count = 0; !file_exists("$folder/stop");) {
    $client = $connect();
    if ($count > 0) {
        $check($client, $count - 1);
    }
    for ($end = $count + $writesPerRequest; $count < $end; $count++) {
        $client->set("predis:$count", $count);
    }
    file_put_contents("$folder/acknowledged.new", $count);
    rename("$folder/acknowledged.new", "$folder/acknowledged");
}

$client = $connect();
for ($number = 0; $number < $count; $number++) {
    $check($client, $number);
}
echo "$count acknowledged\n";
