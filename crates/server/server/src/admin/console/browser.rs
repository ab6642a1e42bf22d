//! Identifies where a console request comes from, and rejects cross-site requests.
//!
//! The session token is sent in a header rather than a cookie, so another site cannot use an
//! existing session. The checks in this module protect the requests that need no token: the login
//! itself, and any request to a server without a password.
//!
//! They also defend against server-side request forgery, where an application on this machine
//! fetches a URL or calls a webhook chosen by an attacker. Such a request lacks the console's
//! custom headers, so it is never admitted as a passwordless user.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use aryavarth_connections::clients::ConnectionOrigin;
use aryavarth_settings::ConsoleAccessPolicy;
use axum::Extension;
use axum::extract::{Request, State};
use axum::http::{HeaderMap, Method};
use axum::middleware::Next;
use axum::response::Response;

use super::Console;
use super::json::ApiError;

const TOKEN: &str = "x-console-token";
/// The console's page sends this header with each request.
const PAGE: &str = "x-console-page";
/// Headers whose presence shows that a request has passed through a proxy.
const PROXY_HEADERS: [&str; 4] = ["forwarded", "x-forwarded-for", "x-real-ip", "via"];

/// The remote and local addresses of a connection to the admin endpoint.
#[derive(Clone, Copy, Debug)]
pub struct ConnectionAddresses {
    pub peer: SocketAddr,
    pub local: SocketAddr,
}

#[derive(Clone)]
pub struct BrowserClient {
    pub ends: ConnectionAddresses,
    /// Whether the browser runs on this machine and loaded the page from a loopback address.
    pub is_local: bool,
    /// Whether the request has a header that only the console's page sends.
    pub is_page: bool,
    pub token: Option<String>,
}

impl BrowserClient {
    /// Returns the connection origin to which this browser's commands are attributed.
    pub fn origin(&self) -> ConnectionOrigin {
        ConnectionOrigin::Network { peer: self.ends.peer, local: self.ends.local }
    }
}

/// Middleware that rejects requests not permitted by the `admin-console` setting.
pub async fn enforce_console_setting(
    State(console): State<Arc<Console>>,
    Extension(ends): Extension<ConnectionAddresses>,
    request: Request,
    next: Next,
) -> Result<Response, ApiError> {
    // Check the local address too, because a service mesh proxy connects from a loopback address to
    // the pod's address.
    let is_local =
        ends.local.ip().to_canonical().is_loopback() && is_local(ends.peer.ip(), request.headers());
    // Before the server has started, the console serves only static files, so all requests are
    // allowed.
    match console.slot.server().map(|server| server.config.snapshot().admin_console) {
        None | Some(ConsoleAccessPolicy::All) => {}
        Some(ConsoleAccessPolicy::Local) if is_local => {}
        Some(_) => {
            return Err(ApiError::forbidden("`admin-console` closes the console to this browser."));
        }
    }
    Ok(next.run(request).await)
}

/// Middleware that rejects cross-site requests and attaches a [`BrowserClient`] to all others.
pub async fn identify_browser(
    Extension(ends): Extension<ConnectionAddresses>,
    mut request: Request,
    next: Next,
) -> Result<Response, ApiError> {
    let headers = request.headers();
    // An HTML form cannot send this content type, and a cross-site script would need CORS
    // permission to do so.
    let is_json = text(headers, "content-type") == Some("application/json");
    if !is_same_origin(headers) || (request.method() == Method::POST && !is_json) {
        return Err(ApiError::forbidden("The request does not come from the console's page."));
    }
    let token = text(headers, TOKEN).map(str::to_owned);
    let is_page = headers.contains_key(PAGE) || token.is_some();
    let browser =
        BrowserClient { ends, is_local: is_local(ends.peer.ip(), headers), is_page, token };
    request.extensions_mut().insert(browser);
    Ok(next.run(request).await)
}

fn text<'h>(headers: &'h HeaderMap, name: &str) -> Option<&'h str> {
    headers.get(name).map(|value| value.to_str().unwrap_or("?"))
}

/// Returns the host and port of the page that made the request, from its `Origin` header.
fn page_host(headers: &HeaderMap) -> Option<&str> {
    text(headers, "origin").map(|origin| origin.split_once("://").map_or("?", |(_, host)| host))
}

fn is_same_origin(headers: &HeaderMap) -> bool {
    match text(headers, "sec-fetch-site") {
        Some(site) => matches!(site, "same-origin" | "none"),
        // Browsers send `Sec-Fetch-Site` only over HTTPS or to loopback addresses, so fall back to
        // comparing `Origin` with `Host`.
        None => page_host(headers).is_none_or(|host| Some(host) == text(headers, "host")),
    }
}

/// Returns whether a request comes directly from this machine. Only loopback host names count,
/// because another machine on the network could rebind a name such as `db.local`.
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
