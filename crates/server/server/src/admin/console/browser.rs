//! Where a request comes from. Requests that another web site makes are refused.
//!
//! The token of a session is in a header and not in a cookie, so another site cannot use a session.
//! The checks here protect what needs no token: the login, and a server without a password.
//!
//! An application on this machine may fetch a URL, or call a webhook, that an attacker has chosen. It
//! sends none of the console's own headers, so its request gets no user without a password.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use aryavarth_connections::clients::Origin;
use aryavarth_settings::ConsoleReach;
use axum::Extension;
use axum::extract::{Request, State};
use axum::http::{HeaderMap, Method};
use axum::middleware::Next;
use axum::response::Response;

use super::Console;
use super::json::Refusal;

const TOKEN: &str = "x-console-token";
/// The console's page sends this header with each request.
const PAGE: &str = "x-console-page";
/// Headers by which proxies name the client.
const PROXY_HEADERS: [&str; 4] = ["forwarded", "x-forwarded-for", "x-real-ip", "via"];

/// The addresses of a connection to the admin endpoint.
#[derive(Clone, Copy, Debug)]
pub struct Ends {
    pub peer: SocketAddr,
    pub local: SocketAddr,
}

#[derive(Clone)]
pub struct Browser {
    pub ends: Ends,
    /// Whether it runs on this machine, and has loaded the page from a loopback address.
    pub is_local: bool,
    /// Whether the request has a header that only the console's page sends.
    pub is_page: bool,
    pub token: Option<String>,
}

impl Browser {
    /// The origin of its commands.
    pub fn origin(&self) -> Origin {
        Origin::Network { peer: self.ends.peer, local: self.ends.local }
    }
}

/// Refuses a request that `admin-console` excludes.
pub async fn check_reach(
    State(console): State<Arc<Console>>,
    Extension(ends): Extension<Ends>,
    request: Request,
    next: Next,
) -> Result<Response, Refusal> {
    // The proxy of a service mesh connects from a loopback address to the pod's address.
    let is_local =
        ends.local.ip().to_canonical().is_loopback() && is_local(ends.peer.ip(), request.headers());
    // Until the server runs, the console has only its static files.
    match console.slot.server().map(|server| server.config.current().admin_console) {
        None | Some(ConsoleReach::All) => {}
        Some(ConsoleReach::Local) if is_local => {}
        Some(_) => {
            return Err(Refusal::forbidden("`admin-console` closes the console to this browser."));
        }
    }
    Ok(next.run(request).await)
}

/// Adds the [`Browser`] to a request, or refuses the request.
pub async fn identify(
    Extension(ends): Extension<Ends>,
    mut request: Request,
    next: Next,
) -> Result<Response, Refusal> {
    let headers = request.headers();
    // A form cannot send this type, and a script of another site needs a permission for it.
    let is_json = text(headers, "content-type") == Some("application/json");
    if !is_same_origin(headers) || (request.method() == Method::POST && !is_json) {
        return Err(Refusal::forbidden("The request does not come from the console's page."));
    }
    let token = text(headers, TOKEN).map(str::to_owned);
    let is_page = headers.contains_key(PAGE) || token.is_some();
    let browser = Browser { ends, is_local: is_local(ends.peer.ip(), headers), is_page, token };
    request.extensions_mut().insert(browser);
    Ok(next.run(request).await)
}

fn text<'h>(headers: &'h HeaderMap, name: &str) -> Option<&'h str> {
    headers.get(name).map(|value| value.to_str().unwrap_or("?"))
}

/// The host and port of the page that has made the request.
fn page_host(headers: &HeaderMap) -> Option<&str> {
    text(headers, "origin").map(|origin| origin.split_once("://").map_or("?", |(_, host)| host))
}

fn is_same_origin(headers: &HeaderMap) -> bool {
    match text(headers, "sec-fetch-site") {
        Some(site) => matches!(site, "same-origin" | "none"),
        // Browsers send that header only over HTTPS and to loopback addresses.
        None => page_host(headers).is_none_or(|host| Some(host) == text(headers, "host")),
    }
}

/// Only loopback names count: a neighbour in the network can rebind a name such as `db.local`.
fn is_local(peer: IpAddr, headers: &HeaderMap) -> bool {
    peer.to_canonical().is_loopback()
        && text(headers, "host").is_some_and(is_loopback)
        && page_host(headers).is_none_or(is_loopback)
        && !PROXY_HEADERS.iter().any(|name| headers.contains_key(*name))
}

fn is_loopback(host: &str) -> bool {
    let name = match host.strip_prefix('[') {
        Some(rest) => rest.split(']').next(),
        None => host.split(':').next(),
    };
    name.is_some_and(|name| {
        name == "localhost" || name.parse().is_ok_and(|ip: IpAddr| ip.is_loopback())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_browser_on_another_machine_is_not_local_whatever_host_it_names() {
        for host in ["localhost:9121", "127.0.0.1", "[::1]:9121"] {
            let mut headers = HeaderMap::new();
            headers.insert("host", host.parse().unwrap());
            assert!(is_local([127, 0, 0, 1].into(), &headers), "{host}");
            assert!(!is_local([10, 0, 0, 7].into(), &headers), "{host}");
        }
    }
}
