//! Short forms for reading and building JSON. Objects were checked against their schema, so a value of another type than
//! expected is one that is absent.

use std::collections::BTreeMap;

use berth_model::Timestamp;
use serde_json::Value;

pub(crate) trait Json {
    fn text(&self) -> &str;
    fn items(&self) -> &[Value];
    fn texts(&self) -> impl Iterator<Item = &str>;
    fn entries(&self) -> impl Iterator<Item = (&String, &Value)>;
    fn text_map(&self) -> BTreeMap<String, String>;
    fn is_true(&self) -> bool;
    /// Whether it is absent, or an empty text, list or object.
    fn is_blank(&self) -> bool;
    fn remove(&mut self, key: &str) -> Value;
    /// Sets a member, or removes it if the value is blank.
    fn set(&mut self, key: &str, value: impl Into<Value>);
    /// Appends to a list, which may be absent.
    fn push(&mut self, item: Value);
}

impl Json for Value {
    fn text(&self) -> &str {
        self.as_str().unwrap_or_default()
    }

    fn items(&self) -> &[Value] {
        self.as_array().map_or(&[], Vec::as_slice)
    }

    fn texts(&self) -> impl Iterator<Item = &str> {
        self.items().iter().map(Json::text)
    }

    fn entries(&self) -> impl Iterator<Item = (&String, &Value)> {
        self.as_object().into_iter().flatten()
    }

    fn text_map(&self) -> BTreeMap<String, String> {
        self.entries().map(|(key, value)| (key.clone(), value.text().to_owned())).collect()
    }

    fn is_true(&self) -> bool {
        self.as_bool() == Some(true)
    }

    fn is_blank(&self) -> bool {
        match self {
            Self::Null => true,
            Self::String(text) => text.is_empty(),
            Self::Array(items) => items.is_empty(),
            Self::Object(members) => members.is_empty(),
            Self::Bool(_) | Self::Number(_) => false,
        }
    }

    fn remove(&mut self, key: &str) -> Value {
        self.as_object_mut().and_then(|members| members.remove(key)).unwrap_or_default()
    }

    fn set(&mut self, key: &str, value: impl Into<Value>) {
        let value = value.into();
        if value.is_blank() {
            self.remove(key);
        } else {
            self[key] = value;
        }
    }

    fn push(&mut self, item: Value) {
        match self {
            Self::Array(items) => items.push(item),
            other => *other = Self::Array(vec![item]),
        }
    }
}

pub(crate) fn from_text_map(map: &BTreeMap<String, String>) -> Value {
    map.iter().map(|(key, value)| (key.clone(), value.clone())).collect()
}

/// RFC 3339 in whole seconds.
pub(crate) fn time(at: Timestamp) -> String {
    let text = at.to_string();
    format!("{}Z", text.split('.').next().unwrap_or_default())
}

pub(crate) fn to_bytes(value: &Value) -> Vec<u8> {
    serde_json::to_vec(value).expect("a JSON value can be encoded")
}

/// Shortens a client's text for a message.
pub(crate) fn shortened(text: &str) -> String {
    text.chars().take(100).collect()
}
