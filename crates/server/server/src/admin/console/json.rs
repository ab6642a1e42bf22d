//! JSON request and response bodies for the console API.
//!
//! Keys and values are arbitrary bytes, so each byte is represented in JSON by the character with
//! the same code point.

use axum::body::{Body, Bytes};
use axum::http::StatusCode;
use axum::http::header::CONTENT_TYPE;
use axum::response::{IntoResponse, Response};
use serde_json::{Value, json};

pub type ApiResult = Result<Json, ApiError>;

pub struct Json(pub Value);

impl IntoResponse for Json {
    fn into_response(self) -> Response {
        ([(CONTENT_TYPE, "application/json")], self.0.to_string()).into_response()
    }
}

/// An HTTP error response, with a message that the console displays to the user.
#[derive(Debug)]
pub struct ApiError {
    status: StatusCode,
    reason: String,
}

impl ApiError {
    pub fn new(status: StatusCode, reason: impl Into<String>) -> ApiError {
        ApiError { status, reason: reason.into() }
    }

    pub fn forbidden(reason: impl Into<String>) -> ApiError {
        ApiError::new(StatusCode::FORBIDDEN, reason)
    }

    pub fn unavailable(reason: impl ToString) -> ApiError {
        ApiError::new(StatusCode::SERVICE_UNAVAILABLE, reason.to_string())
    }

    pub fn malformed() -> ApiError {
        ApiError::new(StatusCode::BAD_REQUEST, "The request is malformed.")
    }
}

impl IntoResponse for ApiError {
    fn into_response(self) -> Response {
        (self.status, Json(json!({ "error": self.reason }))).into_response()
    }
}

/// Reads a body of at most `limit` bytes.
pub async fn read(body: Body, limit: usize) -> Result<Bytes, ApiError> {
    let too_long = |_| ApiError::new(StatusCode::PAYLOAD_TOO_LARGE, "The request is too long.");
    axum::body::to_bytes(body, limit).await.map_err(too_long)
}

pub fn parse(body: &[u8]) -> Result<Value, ApiError> {
    serde_json::from_slice(body).map_err(|_| ApiError::malformed())
}

pub fn from_bytes(bytes: &[u8]) -> Value {
    Value::String(bytes.iter().copied().map(char::from).collect())
}

pub fn to_bytes(value: &Value) -> Result<Vec<u8>, ApiError> {
    let bytes = value.as_str().and_then(|text| text.chars().map(|it| it.try_into().ok()).collect());
    bytes.ok_or_else(ApiError::malformed)
}

/// Converts a RESP2 reply to JSON. An error reply becomes an object with an `error` field.
pub fn from_reply(reply: &aryavarth_resp::Value) -> Value {
    match reply {
        aryavarth_resp::Value::Error(error) => json!({ "error": error.to_string() }),
        aryavarth_resp::Value::Simple(text) => from_bytes(text.as_bytes()),
        aryavarth_resp::Value::Integer(number) => json!(number),
        aryavarth_resp::Value::Array(elements) => elements.iter().map(from_reply).collect(),
        other => other.bytes().map_or(Value::Null, from_bytes),
    }
}
