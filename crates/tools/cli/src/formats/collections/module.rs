//! The JSON representation shared by all module types.

use aryavarth_types::module::ModuleValue;
use aryavarth_types::types::ModuleType;
use serde::Deserialize;
use serde_json::{Value, json};

use super::parts::JsonBytes;
use crate::json_encoding::to_base64;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Parts {
    state: JsonBytes,
    body: Option<JsonBytes>,
}

pub fn to_json(value: &ModuleValue) -> Value {
    let mut json = json!({ "state": JsonBytes(value.header().state.to_vec()) });
    if !value.body().is_empty() {
        // Always encode the `body` field as base64, even if it is valid UTF-8. In a JSON string,
        // each NUL byte would take six characters.
        json["body"]["base64"] = to_base64(value.body()).into();
    }
    json
}

pub fn from_json(module_type: ModuleType, json: Value) -> Result<ModuleValue, String> {
    let Parts { state, body } = super::read(json)?;
    ModuleValue::new(module_type, state.0, body.map_or(Vec::new(), |body| body.0))
        .ok_or_else(|| "its state is malformed, or its body has the wrong length".to_owned())
}
