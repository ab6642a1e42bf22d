//! Serves the console's static files, which are embedded in the binary.

use aryavarth_types::types::ModuleType;
use axum::extract::Path;
use axum::http::StatusCode;
use axum::http::header::CONTENT_TYPE;
use axum::response::{Html, IntoResponse, Response};
use serde_json::{Value, json};

macro_rules! files {
    ($($name:literal)*) => { &[$(($name, include_str!(concat!("web/", $name)))),*] };
}

const FILES: &[(&str, &str)] = files! {
    "activity.js" "api.js" "backups.js" "bytes.js" "chart.js" "cluster.js" "console.css"
    "deletion.js" "document.js" "dom.js" "elements.js" "events.js" "format.js" "groups.js"
    "history.js" "icon.svg" "indexes.js" "json.js" "key.js" "keys.js" "largest.js" "login.js"
    "main.js" "overview.js" "prompt.js" "query.js" "scan.js" "tree.js" "types.js" "vectors.js"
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
        None if name == "modules.js" => {
            ([(CONTENT_TYPE, content_type)], module_types()).into_response()
        }
        None => StatusCode::NOT_FOUND.into_response(),
    }
}

/// Generates a JavaScript module that describes the module types in the type table.
fn module_types() -> String {
    let rows = ModuleType::all().map(ModuleType::info).map(|it| {
        let (length, unit) = it.length.map(|it| (it.command, it.unit)).unzip();
        json!({ "name": it.name, "length": length, "unit": unit, "summary": it.summary_command })
    });
    format!("export const MODULE_TYPES = {};\n", rows.collect::<Value>())
}
