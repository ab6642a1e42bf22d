//! The files of the page, which are part of the program.

use axum::extract::Path;
use axum::http::StatusCode;
use axum::http::header::CONTENT_TYPE;
use axum::response::{Html, IntoResponse, Response};

macro_rules! files {
    ($($name:literal)*) => { &[$(($name, include_str!(concat!("web/", $name)))),*] };
}

const FILES: &[(&str, &str)] = files! {
    "activity.js" "api.js" "bytes.js" "chart.js" "cluster.js" "console.css" "dom.js" "format.js"
    "icon.svg" "key.js" "keys.js" "largest.js" "login.js" "main.js" "overview.js" "scan.js"
    "types.js"
};

pub async fn index() -> Html<&'static str> {
    Html(include_str!("web/index.html"))
}

pub async fn file(Path(name): Path<String>) -> Response {
    let content_type = match name.rsplit('.').next() {
        Some("css") => "text/css; charset=utf-8",
        Some("svg") => "image/svg+xml",
        _ => "text/javascript; charset=utf-8",
    };
    match FILES.iter().find(|(known, _)| *known == name) {
        Some((_, text)) => ([(CONTENT_TYPE, content_type)], *text).into_response(),
        None => StatusCode::NOT_FOUND.into_response(),
    }
}
