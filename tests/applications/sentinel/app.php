<?php
// What the PHP writers share. harness/failover.py describes a writer.
define('PORTS', array_map('intval', explode(' ', getenv('SENTINEL_PORTS'))));
define('KEY', getenv('KEY'));
define('TIMEOUT', (float) getenv('TIMEOUT'));

function keep_writing($write) {
    for ($number = 1;; $number++) {
        try {
            $write($number);
            echo "ok $number\n";
        } catch (Exception $error) {
            echo "error $number {$error->getMessage()}\n";
        }
        usleep((int) (getenv('PAUSE') * 1e6));
    }
}
