<?php
// Predis. Each write is a request of a web server: after an error, the next one has a new client.
// Repeats writes: after a connection has failed
// Needs the file: Predis/autoload.php
require 'Predis/autoload.php';
require __DIR__ . '/app.php';

$timeouts = ['timeout' => TIMEOUT, 'read_write_timeout' => TIMEOUT];
$sentinels = array_map(fn($port) => ['host' => '127.0.0.1', 'port' => $port] + $timeouts, PORTS);
$options = ['replication' => 'sentinel', 'service' => 'mymaster', 'parameters' => $timeouts];
$client = null;
keep_writing(function ($number) use (&$client, $sentinels, $options) {
    [$used, $client] = [$client ?? new Predis\Client($sentinels, $options), null];
    $used->rpush(KEY, [$number]);
    $client = $used;
});
