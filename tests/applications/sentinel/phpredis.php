<?php
// phpredis, which leaves it to its user to ask Sentinel again after an error.
require __DIR__ . '/app.php';

function connect() {
    foreach (PORTS as $port) {
        try {
            $sentinel = version_compare(phpversion('redis'), '6', '<')
                ? new RedisSentinel('127.0.0.1', $port, TIMEOUT, null, 0, TIMEOUT)
                : new RedisSentinel(['host' => '127.0.0.1', 'port' => $port, 'connectTimeout' => TIMEOUT, 'readTimeout' => TIMEOUT]);
            $address = $sentinel->getMasterAddrByName('mymaster');
            if (!$address) continue;
            $client = new Redis();
            $client->connect($address[0], (int) $address[1], TIMEOUT, null, 0, TIMEOUT);
            if ($client->role()[0] === 'master') return $client;
        } catch (RedisException) {
            continue;
        }
    }
    throw new RuntimeException('no Sentinel knows a master');
}

$client = null;
keep_writing(function ($number) use (&$client) {
    [$used, $client] = [$client ?? connect(), null];
    if ($used->rPush(KEY, $number) === false) throw new RuntimeException($used->getLastError() ?? 'no reply');
    $client = $used;
});
