//! Tests the HTTP admin endpoint: health checks, status and metrics.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::{Duration, Instant};

use super::service::{Service, TIMEOUT, assert_reply};

/// Sends a raw HTTP request and returns the status code and body of the response.
pub fn http_request(address: SocketAddr, request: &str) -> (u16, String) {
    let mut stream = TcpStream::connect(address).unwrap();
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    // Ignore write errors, because the server may reject the request before it is complete.
    let _ = stream.write_all(request.as_bytes());
    let mut bytes = Vec::new();
    let mut part = [0; 4096];
    while let Ok(length) = stream.read(&mut part)
        && length > 0
    {
        bytes.extend_from_slice(&part[..length]);
    }
    let answer = String::from_utf8(bytes).unwrap();
    let status = answer.split(' ').nth(1).and_then(|word| word.parse().ok()).unwrap_or(0);
    let text = answer.split_once("\r\n\r\n").map_or("", |(_, text)| text);
    (status, text.to_owned())
}

pub fn get(service: &Service, path: &str) -> (u16, String) {
    http_request(
        service.admin_address(),
        &format!("GET {path} HTTP/1.1\r\nHost: localhost\r\n\r\n"),
    )
}

/// One metric sample: its name, its labels other than `le`, its `le` bucket bound, and its value.
struct Sample {
    name: String,
    labels: String,
    bound: Option<f64>,
    value: f64,
}

fn parse_sample(line: &str) -> Sample {
    let (head, value) = line.rsplit_once(' ').unwrap();
    let (name, labels) = match head.split_once('{') {
        Some((name, labels)) => (name, labels.strip_suffix('}').unwrap()),
        None => (head, ""),
    };
    let mut rest = Vec::new();
    let mut bound = None;
    for label in labels.split(',').filter(|label| !label.is_empty()) {
        let (key, quoted) = label.split_once('=').unwrap();
        let text = quoted.strip_prefix('"').unwrap().strip_suffix('"').unwrap();
        assert!(!text.contains(['"', '\\']), "{line}");
        if key == "le" {
            bound = Some(if text == "+Inf" { f64::INFINITY } else { text.parse().unwrap() });
        } else {
            rest.push(label);
        }
    }
    let name = name.to_owned();
    let labels = rest.join(",");
    Sample { name, labels, bound, value: value.parse().unwrap() }
}

/// Returns the name suffixes that samples may have in a metric family of the given type.
fn suffixes(kind: &str) -> &'static [&'static str] {
    match kind {
        "counter" => &["_total"],
        "gauge" => &[""],
        "info" => &["_info"],
        "histogram" => &["_sum", "_count", "_bucket"],
        _ => panic!("{kind}"),
    }
}

/// Parses a metrics page, strictly validating the exposition format. Returns the sample values
/// keyed by name and labels.
fn parse(text: &str) -> BTreeMap<(String, String), f64> {
    let lines: Vec<&str> = text.strip_suffix("# EOF\n").unwrap().lines().collect();
    let mut families = BTreeSet::new();
    let mut samples = BTreeMap::new();
    let mut buckets: BTreeMap<(String, String), Vec<(f64, f64)>> = BTreeMap::new();
    let mut family = String::new();
    let mut kind = String::new();
    for line in lines {
        if let Some(help) = line.strip_prefix("# HELP ") {
            family = help.split(' ').next().unwrap().to_owned();
            assert!(families.insert(family.clone()), "{family} is there twice");
            kind.clear();
        } else if let Some(reported) = line.strip_prefix("# TYPE ") {
            assert!(kind.is_empty(), "{line}");
            let (name, reported) = reported.split_once(' ').unwrap();
            assert_eq!(name, family);
            kind = reported.to_owned();
        } else if let Some(unit) = line.strip_prefix("# UNIT ") {
            let (name, unit) = unit.split_once(' ').unwrap();
            assert_eq!(name, family);
            assert!(family.ends_with(&format!("_{unit}")), "{line}");
        } else {
            let sample = parse_sample(line);
            let suffix = sample.name.strip_prefix(&family).unwrap();
            assert!(suffixes(&kind).contains(&suffix), "{line} of {kind} {family}");
            assert!(sample.value >= 0.0 && sample.value.is_finite(), "{line}");
            match sample.bound {
                Some(bound) => buckets
                    .entry((family.clone(), sample.labels))
                    .or_default()
                    .push((bound, sample.value)),
                None => {
                    let before = samples.insert((sample.name, sample.labels), sample.value);
                    assert!(before.is_none(), "{line} is there twice");
                }
            }
        }
    }
    for ((family, labels), buckets) in buckets {
        assert!(buckets.is_sorted_by(|a, b| a.0 < b.0 && a.1 <= b.1), "{family} {labels}");
        let (bound, all) = *buckets.last().unwrap();
        assert!(bound.is_infinite());
        assert_eq!(samples[&(format!("{family}_count"), labels)], all, "{family}");
    }
    samples
}

#[test]
fn the_metrics_are_well_formed_and_correct() {
    let began = Instant::now();
    let service = Service::start(&[]);
    let mut stream = service.connect();
    for _ in 0..3 {
        assert_reply(&mut stream, "*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$1\r\nv\r\n", "+OK\r\n");
    }
    assert_reply(&mut stream, "*2\r\n$3\r\nGET\r\n$1\r\nk\r\n", "$1\r\nv\r\n");
    stream.write_all(b"*1\r\n$7\r\nNOTHING\r\n*1\r\n$3\r\nGET\r\n").unwrap();
    assert_eq!(stream.read(&mut [0; 5]).unwrap(), 5);
    let (status, text) = get(&service, "/metrics");
    assert_eq!(status, 200);
    let samples = parse(&text);
    let of = |name: &str, labels: &str| samples[&(name.to_owned(), labels.to_owned())];
    assert_eq!(of("aryavarth_commands_total", "command=\"set\""), 3.0);
    assert_eq!(of("aryavarth_command_duration_seconds_count", "command=\"set\""), 3.0);
    let seconds = of("aryavarth_command_duration_seconds_sum", "command=\"set\"");
    assert!(seconds < began.elapsed().as_secs_f64(), "{seconds}");
    assert_eq!(of("aryavarth_request_duration_seconds_count", "kind=\"write\""), 3.0);
    assert_eq!(of("aryavarth_request_duration_seconds_count", "kind=\"read\""), 1.0);
    assert!(of("aryavarth_commands_unknown_total", "") >= 1.0);
    assert_eq!(of("aryavarth_errors_total", "code=\"ERR\""), 2.0);
    assert_eq!(of("aryavarth_sync_duration_seconds_count", ""), 3.0);
    assert_eq!(of("aryavarth_batch_operations_sum", ""), 3.0);
    assert_eq!(of("aryavarth_keys", "db=\"0\""), 1.0);
    assert_eq!(of("aryavarth_connections", ""), 1.0);
    assert_eq!(of("aryavarth_healthy", ""), 1.0);
    assert!(of("aryavarth_network_received_bytes_total", "") > 100.0);
    assert!(of("process_resident_memory_bytes", "") > 1e6);
    assert!(!samples.keys().any(|(_, labels)| labels.contains("\"mset\"")), "it never ran");
}

#[test]
fn the_metrics_show_the_memory_for_records() {
    let service = Service::start(&[("memory-budget", "64mb")]);
    let of = |name: &str| parse(&get(&service, "/metrics").1)[&(name.to_owned(), String::new())];
    assert_reply(&mut service.connect(), "SET a 1\r\nGET a\r\n", "+OK\r\n$1\r\n1\r\n");
    assert_eq!(of("aryavarth_memory_budget_bytes"), f64::from(64_u32 << 20));
    assert_eq!(of("aryavarth_cache_records"), 0.0);
    assert_eq!(of("aryavarth_disk_reads_total"), 0.0);
    assert_eq!(of("aryavarth_disk_waits_total"), 0.0);
}

#[test]
fn the_metrics_of_redis_exporter_are_there() {
    let service = Service::start(&[]);
    let of = |name: &str, labels: &str| {
        parse(&get(&service, "/metrics").1)[&(name.to_owned(), labels.to_owned())]
    };
    assert_eq!(of("redis_db_keys", "db=\"db0\""), 0.0);
    let mut stream = service.connect();
    assert_reply(&mut stream, "SELECT 3\r\nSET a 1\r\nSET b 2 EX 900\r\n", "+OK\r\n+OK\r\n+OK\r\n");
    assert_reply(&mut stream, "GET a\r\nGET c\r\nGET d\r\n", "$1\r\n1\r\n$-1\r\n$-1\r\n");
    assert_eq!(of("redis_up", ""), 1.0);
    assert_eq!(of("redis_connected_clients", ""), 1.0);
    assert_eq!(of("redis_commands_total", "cmd=\"get\""), 3.0);
    assert_eq!(of("redis_keyspace_hits_total", ""), 1.0);
    assert_eq!(of("redis_keyspace_misses_total", ""), 2.0);
    assert_eq!(of("redis_db_keys", "db=\"db3\""), 2.0);
    assert_eq!(of("redis_db_keys_expiring", "db=\"db3\""), 1.0);
    assert!((800.0..=900.0).contains(&of("redis_db_avg_ttl_seconds", "db=\"db3\"")));
    assert!(of("redis_memory_used_rss_bytes", "") > 1e6);
    assert!(get(&service, "/metrics").1.contains("redis_instance_info{role=\"master\","));
}

#[test]
fn a_restarted_server_is_ready_once_its_indexes_are_built() {
    let directory = tempfile::tempdir().unwrap();
    let start = || Service::start(&[("dir", directory.path().to_str().unwrap())]);
    let service = start();
    let fill =
        "for n = 1, 3000 do redis.call('HSET', n, 't', string.rep(n .. ' ', 20)) end return 1";
    assert_reply(&mut service.connect(), &format!("EVAL \"{fill}\" 0\r\n"), ":1\r\n");
    assert_reply(&mut service.connect(), "FT.CREATE 'a\"b' SCHEMA t TEXT\r\n", "+OK\r\n");
    service.stop().unwrap();

    let service = start();
    aryavarth_testkit::eventually("it is ready", || get(&service, "/readyz").0 == 200);
    let (_, metrics) = get(&service, "/metrics");
    assert!(metrics.contains(r#"aryavarth_search_index_percent{index="a\\\"b"} 100"#), "{metrics}");
    assert_reply(&mut service.connect(), "FT.CREATE later SCHEMA t TEXT\r\n", "+OK\r\n");
    assert_eq!(get(&service, "/readyz").0, 200);
}

#[test]
fn all_pages_are_there() {
    let service = Service::start(&[]);
    assert_eq!(get(&service, "/healthz"), (200, "serving\n".to_owned()));
    assert_eq!(get(&service, "/readyz"), (200, "serving\n".to_owned()));
    let (status, text) = get(&service, "/status");
    assert_eq!(status, 200);
    let object: serde_json::Value = serde_json::from_str(&text).unwrap();
    assert_eq!(object["phase"], "serving");
    assert_eq!(object["run_id"], *service.server().instance.run_id);
    assert!(object["trouble"].is_null() && object["store"]["keys"] == 0);
    let (status, text) = get(&service, "/");
    assert_eq!(status, 200);
    for page in ["healthz", "readyz", "metrics", "status"] {
        assert!(text.contains(&format!("href=\"{page}\"")), "{page}");
    }
}

#[test]
fn a_failed_sync_is_reported() {
    let service = Service::start(&[]);
    service.server().log.metrics.record_sync(Duration::from_millis(1), &Err::<(), ()>(()));
    let reason = aryavarth_server::probe_health(service.admin_address()).unwrap_err().to_string();
    assert!(reason.starts_with("READONLY The store takes no writes"), "{reason}");
    for page in ["/healthz", "/readyz"] {
        let (status, text) = get(&service, page);
        assert_eq!(status, 503);
        assert!(text.starts_with("READONLY The store takes no writes"), "{text}");
    }
    let object: serde_json::Value = serde_json::from_str(&get(&service, "/status").1).unwrap();
    assert_eq!(object["trouble"]["kind"], "fenced");
    let samples = parse(&get(&service, "/metrics").1);
    assert_eq!(samples[&("aryavarth_healthy".to_owned(), String::new())], 0.0);
}

#[test]
fn bad_requests_are_refused_and_disturb_no_other_client() {
    let service = Service::start(&[]);
    let refused = |text: &str| http_request(service.admin_address(), text).0;
    assert_eq!(get(&service, "/nothing").0, 404);
    assert_eq!(refused("POST /metrics HTTP/1.1\r\nHost: x\r\nContent-Length: 9\r\n\r\n"), 405);
    assert_eq!(refused("nonsense\r\n\r\n"), 400);
    let long = "x".repeat(64 << 10);
    assert_eq!(refused(&format!("GET / HTTP/1.1\r\nHost: x\r\nX-Long: {long}\r\n\r\n")), 431);
    let many = "X: y\r\n".repeat(1000);
    assert_eq!(refused(&format!("GET / HTTP/1.1\r\nHost: x\r\n{many}\r\n")), 431);
    assert_eq!(get(&service, "/healthz").0, 200);
    assert_reply(&mut service.connect(), "*1\r\n$4\r\nPING\r\n", "+PONG\r\n");
}

#[test]
fn slow_clients_do_not_lock_out_new_ones() {
    let service = Service::start(&[]);
    let slow: Vec<TcpStream> = (0..300)
        .map(|_| {
            let mut stream = TcpStream::connect(service.admin_address()).unwrap();
            stream.write_all(b"GET /metrics HTTP/1.1\r\nHost:").unwrap();
            stream
        })
        .collect();
    assert_eq!(get(&service, "/healthz").0, 200);
    drop(slow);
    assert_eq!(get(&service, "/healthz").0, 200);
}
