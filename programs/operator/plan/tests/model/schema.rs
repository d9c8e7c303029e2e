//! Compares the chart's CustomResourceDefinition with the types and with the guide.

use quorate_operator_plan::{Spec, decide};
use serde::Deserialize;
use serde_json::{Value, json};

use crate::world::World;

const CRD: &str =
    include_str!("../../../../../deploy/helm/quorate-operator/crds/quorateclusters.yaml");
const VALUES: &str = include_str!("../../../../../deploy/helm/quorate-operator/values.schema.json");
const GUIDE: &str = include_str!("../../../../../docs/operations/kubernetes.md");

fn schema(part: &str) -> Value {
    let crd: Value = serde_saphyr::from_str(CRD).unwrap();
    crd["spec"]["versions"][0]["schema"]["openAPIV3Schema"]["properties"][part].clone()
}

/// A value with every field of `schema`.
fn sample(schema: &Value) -> Value {
    match (schema["type"].as_str().unwrap(), schema["properties"].as_object()) {
        (_, Some(fields)) => fields.iter().map(|(key, field)| (key, sample(field))).collect(),
        ("object", None) => json!({ "key": "value" }),
        ("array", _) => json!([sample(&schema["items"])]),
        ("integer", _) => json!(1),
        ("boolean", _) => json!(true),
        _ => schema["enum"].as_array().map_or(json!("1.2.3"), |all| all[all.len() - 1].clone()),
    }
}

#[test]
fn the_schema_the_types_and_the_guide_have_the_same_fields() {
    let full = sample(&schema("spec"));
    let read = |spec: &Value| format!("{:?}", Spec::deserialize(spec));
    let all = read(&full);
    let lacks = ["Err(", "None", "Null", "[]", "{}", "false"].map(|empty| all.contains(empty));
    assert_eq!(lacks, [false; 6], "the schema lacks a field of {all}");
    for (key, value) in full.as_object().unwrap() {
        // The operator passes the contents of a pod's field to Kubernetes unread.
        let is_of_pod = full["jobs"].get(key).is_some();
        let inner = value.as_object().filter(|fields| !fields.contains_key("key") && !is_of_pod);
        let fields: Vec<_> = match inner {
            Some(inner) => inner.keys().map(|field| (format!("/{key}"), field)).collect(),
            None => vec![(String::new(), key)],
        };
        for (parent, field) in fields {
            let mut less = full.clone();
            less.pointer_mut(&parent).unwrap().as_object_mut().unwrap().remove(field);
            assert_ne!(read(&less), all, "the types ignore {parent}/{field}");
            assert!(GUIDE.contains(&format!("{field}`")), "the guide lacks {parent}/{field}");
        }
    }
}

#[test]
fn the_values_refuse_unknown_names_and_have_the_fields_of_a_pod_that_the_resource_has() {
    fn names(all: &Value, schema: &Value, path: &str) -> Vec<String> {
        if let Some(target) = schema["$ref"].as_str() {
            return names(all, all.pointer(&target[1..]).unwrap(), path);
        }
        if schema["type"] == "array" {
            return names(all, &schema["items"], path);
        }
        let is_open = schema["type"] == "object" && schema["additionalProperties"].is_null();
        assert!(!is_open || all.is_null() || path == ".global", "{path} accepts any name");
        let fields = schema["properties"].as_object().into_iter().flatten();
        (fields.filter(|(_, field)| field.is_object()))
            .flat_map(|(key, field)| names(all, field, &format!("{path}.{key}")))
            .chain([path.to_owned()])
            .collect()
    }
    let values: Value = serde_json::from_str(VALUES).unwrap();
    let known = names(&values, &values, "");
    let mut lacking = names(&Value::Null, &schema("spec")["properties"]["jobs"], "");
    lacking.retain(|path| !known.contains(path));
    assert_eq!(lacking, [".serviceAccountName"], "the chart calls this serviceAccount.name");
}

/// Kubernetes would drop any other field, and the operator would write the status in every round.
#[test]
fn the_schema_has_every_field_of_the_status() {
    let keys = |object: &Value| object.as_object().unwrap().keys().cloned().collect::<Vec<_>>();
    let status = json!(decide(&World::running(0, 1).observe()).1);
    let allowed = sample(&schema("status"));
    for path in ["", "/members/0", "/conditions/0"] {
        assert_eq!(keys(status.pointer(path).unwrap()), keys(allowed.pointer(path).unwrap()));
    }
}

/// One operator reads the resources of all namespaces, within its memory limit.
#[test]
fn every_list_and_map_of_the_specification_is_bounded() {
    fn check(path: &str, schema: &Value) {
        if let Some(fields) = schema["properties"].as_object() {
            return fields.iter().for_each(|(key, field)| check(&format!("{path}.{key}"), field));
        }
        let is_any = schema["x-kubernetes-preserve-unknown-fields"] == true;
        for (kind, limit, inner) in
            [("array", "maxItems", "items"), ("object", "maxProperties", "additionalProperties")]
        {
            if is_any {
                assert_eq!(schema[limit], 0, "{path} can be nested");
            } else if schema["type"] == kind {
                assert!(schema[limit].is_u64(), "{path} has no {limit}");
                check(path, &schema[inner]);
            }
        }
    }
    check("spec", &schema("spec"));
}
