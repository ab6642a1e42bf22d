<?php
// phpredis: the calls that go to all masters.

function expect($found, $expected) {
    if ($found !== $expected) {
        throw new Exception(var_export($found, true) . ' instead of ' . var_export($expected, true));
    }
}

$cluster = new RedisCluster(null, ['127.0.0.1:' . getenv('REDIS_PORT')]);
$to_all = fn (...$words) => array_map(fn ($node) => $cluster->rawCommand($node, ...$words), $cluster->_masters());
expect(count($cluster->_masters()), 3);
$to_all('FLUSHALL');
$keys = array_map(fn ($number) => "key$number", range(1, 60));
array_walk($keys, fn ($key) => $cluster->set($key, $key));
expect([count($cluster->keys('*')), array_sum($to_all('DBSIZE'))], [60, 60]);
$to_all('SCRIPT', 'FLUSH');
[$digest] = $to_all('SCRIPT', 'LOAD', "return redis.call('GET', KEYS[1])");
expect(array_map(fn ($key) => $cluster->evalsha($digest, [$key], 1), $keys), $keys);
$to_all('FLUSHALL');
expect(array_sum(array_map(fn ($key) => (int) $cluster->exists($key), $keys)), 0);
