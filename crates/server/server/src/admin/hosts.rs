//! Restricts the host names that the admin endpoint accepts, to prevent DNS rebinding.
//!
//! In a rebinding attack, a website makes its own domain resolve to this server's address, so that
//! the browser of a visitor inside the network reads the admin endpoint on its behalf. The attacker
//! needs a public domain for this, so public names are rejected unless they are listed in
//! `admin-hosts`.

use std::net::IpAddr;

use axum::extract::{Request, State};
use axum::http::StatusCode;
use axum::http::header::HOST;
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};

use super::ServerSlot;

/// Domain suffixes that cannot be registered publicly, and so cannot belong to an attacker's
/// website.
const PRIVATE_DOMAINS: [&str; 7] =
    [".local", ".localhost", ".internal", ".lan", ".home.arpa", ".svc", ".test"];

/// Middleware that rejects requests whose `Host` header is not an accepted name.
pub async fn check_host_header(
    State(slot): State<ServerSlot>,
    request: Request,
    next: Next,
) -> Response {
    // A request without a `Host` header cannot come from a browser, so it is allowed.
    let host = request.headers().get(HOST).map(|host| host.to_str().unwrap_or("?").to_owned());
    let is_known = |name: &str| {
        let server = slot.server();
        server.is_some_and(|server| {
            server.config.snapshot().admin_hosts.iter().any(|known| known.as_str() == name)
        })
    };
    match host {
        Some(host) if !is_ours(&host, is_known) => {
            let why = "this server does not answer at that name: add it to `admin-hosts`\n";
            (StatusCode::MISDIRECTED_REQUEST, why).into_response()
        }
        _ => next.run(request).await,
    }
}

/// Returns whether `host`, ignoring any port, is an IP address, a single-label name, a name in a
/// private domain, or a name accepted by `is_known`.
fn is_ours(host: &str, is_known: impl Fn(&str) -> bool) -> bool {
    if let Some(address) = host.strip_prefix('[') {
        return address.contains(']');
    }
    let name = host.split_once(':').map_or(host, |(name, _)| name);
    let name = name.trim_end_matches('.').to_ascii_lowercase();
    !name.contains('.')
        || name.parse::<IpAddr>().is_ok()
        || PRIVATE_DOMAINS.iter().any(|domain| name.ends_with(domain))
        || is_known(&name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn public_names_are_refused_unless_they_are_known() {
        let is_known = |name: &str| name == "db.example.com";
        for host in [
            "127.0.0.1:9121",
            "10.0.0.7",
            "[::1]:9121",
            "localhost:9121",
            "aryavarth-0",
            "aryavarth-0.aryavarth.default.svc.cluster.local:9121",
            "DB.example.com.:9121",
        ] {
            assert!(is_ours(host, is_known), "{host}");
        }
        for host in
            ["attacker.com", "localhost.attacker.com:9121", "example.com", "127.0.0.1.nip.io"]
        {
            assert!(!is_ours(host, is_known), "{host}");
        }
    }
}
