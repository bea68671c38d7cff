//! OpenAPI documents. kubectl learns from them that the server validates fields, how to merge lists, and what
//! `kubectl explain` prints. OpenTofu takes its types from version 2 and from the CustomResourceDefinitions.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use bytes::Bytes;
use serde_json::{Value, json};

use super::discovery::{groups, resources_in};
use crate::json::{Json as _, to_bytes};
use crate::patch::Patch;
use crate::resource::Resource;
use crate::schema::{Field, Merge, Type, definition};

/// The forms in which a schema is written.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Dialect {
    V2,
    /// Version 2 as Go clients read it. kubectl validates the items of a `List` with it, and Argo CD compares objects.
    Protobuf,
    V3,
    /// Without references, for a CustomResourceDefinition.
    Inline,
}

/// The OpenAPI 2 document in JSON. Its clients read only the definitions.
pub(crate) static V2: LazyLock<Bytes> = LazyLock::new(|| {
    let definitions = definitions(Dialect::V2);
    to_bytes(&json!({"swagger": "2.0", "info": info(), "paths": {}, "definitions": definitions})).into()
});

pub(crate) static V2_AS_PROTOBUF: LazyLock<Bytes> =
    LazyLock::new(|| super::openapi_protobuf::encode(&info(), &definitions(Dialect::Protobuf)).into());

fn definitions(dialect: Dialect) -> Value {
    let mut definitions = json!({});
    for resource in Resource::ALL {
        add_kind(&mut definitions, *resource, dialect);
    }
    definitions
}

/// By their paths below `/openapi/v3`; the index has the empty one.
static DOCUMENTS: LazyLock<BTreeMap<String, Bytes>> = LazyLock::new(|| {
    let (mut documents, mut index) = (BTreeMap::new(), json!({}));
    for (group, version) in groups().into_iter().filter(|(group, _)| resources_in(group).next().is_some()) {
        let path = if group.is_empty() { format!("api/{version}") } else { format!("apis/{group}/{version}") };
        let bytes = build(group, &path).to_string();
        let hash = crate::show::hash(&bytes);
        index[&path] = json!({"serverRelativeURL": format!("/openapi/v3/{path}?hash={hash:X}")});
        documents.insert(path, bytes.into());
    }
    documents.insert(String::new(), to_bytes(&json!({"paths": index})).into());
    documents
});

pub(crate) fn document(path: &str) -> Option<Bytes> {
    DOCUMENTS.get(path).cloned()
}

fn build(group: &str, prefix: &str) -> Value {
    let (mut paths, mut schemas) = (json!({}), json!({}));
    for resource in resources_in(group) {
        add_kind(&mut schemas, resource, Dialect::V3);
        let namespace = if resource.is_namespaced() { "namespaces/{namespace}/" } else { "" };
        let collection = format!("/{prefix}/{namespace}{}", resource.plural());
        let object = format!("{collection}/{{name}}");
        for verb in resource.verbs() {
            let (path, method) = match *verb {
                "list" => (&collection, "get"),
                "create" => (&collection, "post"),
                "get" | "patch" | "delete" => (&object, *verb),
                "update" => (&object, "put"),
                _ => continue,
            };
            paths[path][method] = operation(resource, verb, path);
        }
    }
    json!({"openapi": "3.0.0", "info": info(), "paths": paths, "components": {"schemas": schemas}})
}

fn info() -> Value {
    json!({"title": "Berth", "version": env!("CARGO_PKG_VERSION")})
}

pub(crate) fn inline_schema(resource: Resource) -> Value {
    let mut schema = object_schema(resource.type_name(), Dialect::Inline);
    schema["properties"]["metadata"] = json!({"type": "object"});
    schema
}

fn group_version_kind(resource: Resource) -> Value {
    json!({"group": resource.group(), "version": resource.version(), "kind": resource.kind()})
}

fn operation(resource: Resource, verb: &str, path: &str) -> Value {
    let mut operation = json!({"x-kubernetes-group-version-kind": group_version_kind(resource), "responses": {"200": {"description": "OK"}}});
    for name in ["namespace", "name"].into_iter().filter(|name| path.contains(&format!("{{{name}}}"))) {
        operation["parameters"]
            .push(json!({"name": name, "in": "path", "required": true, "schema": {"type": "string"}}));
    }
    let media_types: Vec<_> = match verb {
        "create" | "update" => vec!["application/json", "application/yaml"],
        "patch" => Patch::media_types(resource).collect(),
        _ => return operation,
    };
    for name in ["dryRun", "fieldManager", "fieldValidation"] {
        operation["parameters"].push(json!({"name": name, "in": "query", "schema": {"type": "string"}}));
    }
    for media_type in media_types {
        operation["requestBody"]["content"][media_type] = json!({"schema": reference(resource.type_name())});
    }
    operation
}

fn add_kind(schemas: &mut Value, resource: Resource, dialect: Dialect) {
    add_definition(schemas, resource.type_name(), dialect);
    schemas[resource.type_name()]["x-kubernetes-group-version-kind"] = json!([group_version_kind(resource)]);
    let kind = &mut schemas[resource.type_name()];
    if dialect == Dialect::Protobuf {
        // Berth keeps unknown fields of other kinds, and ignores the status that an exported object has.
        kind["x-kubernetes-preserve-unknown-fields"] = (!resource.is_built_in()).into();
        kind["properties"]["status"] = schema_of(&Type::Any, dialect);
    }
}

/// Adds a type, and all that it contains.
fn add_definition(schemas: &mut Value, name: &str, dialect: Dialect) {
    if schemas.get(key(name, dialect)).is_some() {
        return;
    }
    schemas[key(name, dialect)] = object_schema(name, dialect);
    for inner in definition(name).fields.iter().filter_map(|field| field.kind.object_name()) {
        add_definition(schemas, inner, dialect);
    }
}

/// OpenTofu looks for the metadata under the name that it has in Kubernetes.
fn key(name: &str, dialect: Dialect) -> &str {
    if name == "ObjectMeta" && matches!(dialect, Dialect::V2 | Dialect::Protobuf) {
        "io.k8s.apimachinery.pkg.apis.meta.v1.ObjectMeta"
    } else {
        name
    }
}

fn object_schema(name: &str, dialect: Dialect) -> Value {
    let definition = definition(name);
    let mut schema = json!({"type": "object", "description": definition.description});
    for field in &definition.fields {
        schema["properties"][field.name] = property(field, dialect);
    }
    // The key of a list needs a default, or clients cannot merge an item without it.
    if (name, dialect) == ("ServicePort", Dialect::Protobuf) {
        schema["properties"]["protocol"]["default"] = "TCP".into();
    }
    schema
}

fn property(field: &Field, dialect: Dialect) -> Value {
    let mut property = schema_of(&field.kind, dialect);
    if !field.description.is_empty() {
        property["description"] = field.description.into();
    }
    match field.merge {
        Merge::Replace => return property,
        Merge::ByValue => property.set("x-kubernetes-list-type", "set"),
        Merge::ByKey(keys) => {
            property.set("x-kubernetes-list-type", "map");
            property.set("x-kubernetes-list-map-keys", keys.split(',').collect::<Value>());
            property.set("x-kubernetes-patch-merge-key", keys.split(',').next());
        }
    }
    property.set("x-kubernetes-patch-strategy", "merge");
    property
}

fn reference(name: &str) -> Value {
    json!({"$ref": format!("#/components/schemas/{name}")})
}

fn schema_of(kind: &Type, dialect: Dialect) -> Value {
    match kind {
        Type::Object(name) if dialect == Dialect::Inline => object_schema(name, dialect),
        Type::Object(name) if matches!(dialect, Dialect::V2 | Dialect::Protobuf) => {
            json!({"$ref": format!("#/definitions/{}", key(name, dialect))})
        }
        Type::Quantity if dialect == Dialect::Protobuf => schema_of(&Type::IntOrString, dialect),
        Type::String | Type::Quantity => json!({"type": "string"}),
        Type::Integer => json!({"type": "integer", "format": "int64"}),
        Type::IntOrString => json!({"type": "string", "format": "int-or-string"}),
        Type::Boolean => json!({"type": "boolean"}),
        Type::Bytes => json!({"type": "string", "format": "byte"}),
        Type::Time | Type::MicroTime => json!({"type": "string", "format": "date-time"}),
        Type::Fields | Type::Any => json!({"type": "object", "x-kubernetes-preserve-unknown-fields": true}),
        Type::List(items) => json!({"type": "array", "items": schema_of(items, dialect)}),
        Type::Map(values) => json!({"type": "object", "additionalProperties": schema_of(values, dialect)}),
        Type::Object(name) => json!({"allOf": [reference(name)]}),
    }
}
