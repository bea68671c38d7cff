//! The messages in which Go clients read OpenAPI 2, with only the fields that Berth's schemas use.

use prost::Message;
use serde_json::Value;

use crate::json::Json as _;

#[derive(Clone, PartialEq, Message)]
struct Document {
    #[prost(string, tag = "1")]
    swagger: String,
    #[prost(message, optional, tag = "2")]
    info: Option<Info>,
    #[prost(message, optional, tag = "8")]
    paths: Option<()>,
    #[prost(message, optional, tag = "9")]
    definitions: Option<NamedSchemas>,
}

#[derive(Clone, PartialEq, Message)]
struct Info {
    #[prost(string, tag = "1")]
    title: String,
    #[prost(string, tag = "2")]
    version: String,
}

#[derive(Clone, PartialEq, Message)]
struct NamedSchemas {
    #[prost(message, repeated, tag = "1")]
    all: Vec<NamedSchema>,
}

#[derive(Clone, PartialEq, Message)]
struct NamedSchema {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(message, optional, tag = "2")]
    value: Option<Schema>,
}

#[derive(Clone, PartialEq, Message)]
struct Schema {
    #[prost(string, tag = "1")]
    reference: String,
    #[prost(string, tag = "2")]
    format: String,
    #[prost(string, tag = "4")]
    description: String,
    #[prost(message, optional, tag = "5")]
    default_value: Option<AnyValue>,
    #[prost(message, optional, tag = "21")]
    additional_properties: Option<InnerSchemas>,
    #[prost(message, optional, tag = "22")]
    types: Option<Types>,
    #[prost(message, optional, tag = "23")]
    items: Option<InnerSchemas>,
    #[prost(message, optional, tag = "25")]
    properties: Option<NamedSchemas>,
    #[prost(message, repeated, tag = "31")]
    extensions: Vec<Extension>,
}

#[derive(Clone, PartialEq, Message)]
struct InnerSchemas {
    #[prost(message, repeated, tag = "1")]
    all: Vec<Schema>,
}

#[derive(Clone, PartialEq, Message)]
struct Types {
    #[prost(string, repeated, tag = "1")]
    all: Vec<String>,
}

#[derive(Clone, PartialEq, Message)]
struct Extension {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(message, optional, tag = "2")]
    value: Option<AnyValue>,
}

#[derive(Clone, PartialEq, Message)]
struct AnyValue {
    /// JSON is valid YAML.
    #[prost(string, tag = "2")]
    yaml: String,
}

/// Both arguments are parts of the document in JSON.
pub(super) fn encode(info: &Value, definitions: &Value) -> Vec<u8> {
    let info = Info { title: info["title"].text().into(), version: info["version"].text().into() };
    let definitions = Some(named_schemas(definitions));
    Document { swagger: "2.0".into(), info: Some(info), paths: Some(()), definitions }.encode_to_vec()
}

fn named_schemas(schemas: &Value) -> NamedSchemas {
    let named = |(name, value): (&String, &Value)| NamedSchema { name: name.clone(), value: Some(schema(value)) };
    NamedSchemas { all: schemas.entries().map(named).collect() }
}

fn schema(json: &Value) -> Schema {
    let inner = |inner: &Value| InnerSchemas { all: vec![schema(inner)] };
    let any_value = |value: &Value| AnyValue { yaml: value.to_string() };
    let extensions = json.entries().filter(|(name, _)| name.starts_with("x-"));
    Schema {
        reference: json["$ref"].text().into(),
        format: json["format"].text().into(),
        description: json["description"].text().into(),
        default_value: json.get("default").map(any_value),
        additional_properties: json.get("additionalProperties").map(inner),
        types: json["type"].as_str().map(|name| Types { all: vec![name.into()] }),
        items: json.get("items").map(inner),
        properties: json.get("properties").map(named_schemas),
        extensions: extensions
            .map(|(name, value)| Extension { name: name.clone(), value: Some(any_value(value)) })
            .collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::openapi::V2_AS_PROTOBUF;

    #[test]
    fn kinds_have_their_fields_and_group() {
        let definitions = Document::decode(V2_AS_PROTOBUF.clone()).unwrap().definitions.unwrap();
        let find = |schemas: &NamedSchemas, name: &str| {
            schemas.all.iter().find(|schema| schema.name == name).unwrap().value.clone().unwrap()
        };
        let vm = find(&definitions, "VirtualMachine");
        let kind = vm.extensions.iter().find(|extension| extension.name == "x-kubernetes-group-version-kind").unwrap();
        assert!(kind.value.as_ref().unwrap().yaml.contains("kubevirt.io"));
        let fields = vm.properties.unwrap();
        assert_eq!(find(&fields, "spec").reference, "#/definitions/VirtualMachineSpec");
        assert!(find(&fields, "status").properties.is_none());
    }
}
