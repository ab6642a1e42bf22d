//! The host names at which the admin endpoint answers.
//!
//! This prevents DNS rebinding: a web site lets its own domain name resolve to this server's address, so that the
//! browser of a visitor inside the network reads the admin endpoint for it. Such a name is public, so public names
//! are refused unless `admin-hosts` lists them.

use std::net::IpAddr;

use axum::extract::{Request, State};
use axum::http::StatusCode;
use axum::http::header::HOST;
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};

use super::ServerSlot;

/// Domains that cannot be registered.
const PRIVATE_DOMAINS: [&str; 7] =
    [".local", ".localhost", ".internal", ".lan", ".home.arpa", ".svc", ".test"];

/// Refuses requests for other host names.
pub async fn check(State(slot): State<ServerSlot>, request: Request, next: Next) -> Response {
    // A request without the header does not come from a browser, and is answered.
    let host = request.headers().get(HOST).map(|host| host.to_str().unwrap_or("?").to_owned());
    let is_known = |name: &str| {
        let server = slot.server();
        server.is_some_and(|server| {
            server.config.current().admin_hosts.iter().any(|known| known.as_str() == name)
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

/// Whether `host`, with or without a port, is an IP address, a name without a dot, a name in a private domain, or
/// known.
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
