//! What the watch keeps of a `QuorateCluster`: only its identity.
//!
//! All namespaces share one list and one watch. The rest of a resource is skipped unparsed, so no
//! resource can break them by its size or depth.

use std::borrow::Cow;

use kube::{
    Resource,
    api::{ApiResource, DynamicObject, ObjectMeta},
    core::DynamicResourceScope,
};
use serde::{Deserialize, Deserializer};

#[derive(Clone, Debug, Deserialize)]
pub struct Watched {
    #[serde(deserialize_with = "identity")]
    metadata: ObjectMeta,
}

fn identity<'de, D: Deserializer<'de>>(from: D) -> Result<ObjectMeta, D::Error> {
    #[derive(Deserialize)]
    #[serde(rename_all = "camelCase")]
    struct Identity {
        name: Option<String>,
        namespace: Option<String>,
        resource_version: Option<String>,
    }
    let Identity { name, namespace, resource_version } = Identity::deserialize(from)?;
    Ok(ObjectMeta { name, namespace, resource_version, ..ObjectMeta::default() })
}

impl Resource for Watched {
    type DynamicType = ApiResource;
    type Scope = DynamicResourceScope;

    fn kind(resource: &ApiResource) -> Cow<'_, str> {
        DynamicObject::kind(resource)
    }

    fn group(resource: &ApiResource) -> Cow<'_, str> {
        DynamicObject::group(resource)
    }

    fn version(resource: &ApiResource) -> Cow<'_, str> {
        DynamicObject::version(resource)
    }

    fn plural(resource: &ApiResource) -> Cow<'_, str> {
        DynamicObject::plural(resource)
    }

    fn meta(&self) -> &ObjectMeta {
        &self.metadata
    }

    fn meta_mut(&mut self) -> &mut ObjectMeta {
        &mut self.metadata
    }
}

#[cfg(test)]
mod tests {
    use kube::{
        ResourceExt,
        api::{ObjectList, WatchEvent},
    };

    use super::*;

    #[test]
    fn a_resource_of_any_depth_breaks_neither_the_list_nor_the_watch() {
        let deep = format!("{}0{}", r#"{"f:a":"#.repeat(5000), "}".repeat(5000));
        let metadata = format!(r#"{{"name":"deep","managedFields":[{{"fieldsV1":{deep}}}]}}"#);
        let object = format!(r#"{{"metadata":{metadata},"spec":{deep}}}"#);
        let list = format!(r#"{{"metadata":{{}},"items":[{object}]}}"#);
        let list: ObjectList<Watched> = serde_json::from_str(&list).expect("a list");
        assert_eq!(list.items[0].name_any(), "deep");
        let event = serde_json::from_str(&format!(r#"{{"type":"ADDED","object":{object}}}"#));
        assert!(matches!(event, Ok(WatchEvent::<Watched>::Added(_))), "{event:?}");
    }
}
