<?php
// phpredis: data types, transactions, scans, and PHP's sessions with locks.
// Not in a cluster: it uses keys of several slots together
function same($got, $want, $what) {
    if ($got !== $want) { echo "assert $what: ", var_export($got, true), "\n"; exit(1); }
}
$host = getenv('REDIS_HOST'); $port = (int) getenv('REDIS_PORT');
$r = new Redis();
$r->connect($host, $port, 5);
$r->setOption(Redis::OPT_SERIALIZER, Redis::SERIALIZER_PHP);
$r->set('a', ['x' => 1], ['nx', 'ex' => 10]);
same($r->get('a'), ['x' => 1], 'serializer');
$r->setOption(Redis::OPT_SERIALIZER, Redis::SERIALIZER_NONE);
same($r->multi()->set('k', 'v')->get('k')->incr('n')->exec(), [true, 'v', 1], 'multi');
same($r->multi(Redis::PIPELINE)->get('k')->del('k')->exec(), ['v', 1], 'pipeline');
same($r->eval('return {KEYS[1], ARGV[1]}', ['k', 'v'], 1), ['k', 'v'], 'eval');
$r->zAdd('z', 1, 'a', 2, 'b');
same($r->zRange('z', 0, -1, true), ['a' => 1.0, 'b' => 2.0], 'zRange');
$r->hMSet('h', ['a' => 1, 'b' => 2]);
same($r->hGetAll('h'), ['a' => '1', 'b' => '2'], 'hGetAll');
$r->xAdd('s', '*', ['f' => 'v']);
same(array_values($r->xRange('s', '-', '+')), [['f' => 'v']], 'xRange');
$r->setOption(Redis::OPT_SCAN, Redis::SCAN_RETRY);
$seen = 0; $it = null;
while ($keys = $r->scan($it)) $seen += count($keys);
same($seen, 5, 'scan');

ini_set('session.save_handler', 'redis');
ini_set('session.save_path', "tcp://$host:$port?prefix=sess:");
ini_set('session.use_cookies', '0');
ini_set('session.cache_limiter', '');
ini_set('redis.session.locking_enabled', '1');
ob_start();
session_id('abc123'); session_start(); $_SESSION['user'] = 'ann'; session_write_close();
$_SESSION = [];
session_id('abc123'); session_start();
$user = $_SESSION['user'] ?? null;
session_destroy();
ob_end_clean();
same($user, 'ann', 'session');
same($r->exists('sess:abc123'), 0, 'session end');
