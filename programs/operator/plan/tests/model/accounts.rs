//! The issuer of Kubernetes' service accounts, and its bindings.

use quorate_operator_plan::decide;
use serde_json::{Value, json};

use crate::world::World;

impl World {
    fn declare(&mut self, bindings: &Value) {
        self.spec["serviceAccounts"] = json!({ "audience": "shop", "bindings": bindings });
    }

    /// Each binding as text, without the start that all subjects have.
    fn bindings(&self) -> Vec<String> {
        let all = self.trust.iter().flat_map(|trust| &trust.bindings);
        let texts =
            all.map(|bound| format!("{:?} {} {:?}", bound.kind, bound.subject, bound.roles));
        texts.map(|text| text.replace("system:serviceaccount:", "")).collect()
    }
}

#[test]
fn the_cluster_has_exactly_the_declared_accounts_and_only_the_first_needs_a_restart() {
    let account =
        |name: &str, role: &str| json!({ "namespace": "a", "name": name, "roles": [role] });
    let mut world = World::running(0, 3);
    world.spec["version"] = "0.4.0".into();
    world.converge_serving();
    world.declare(&json!([account("web", "w"), { "namespace": "b", "roles": ["r"] }]));
    world.converge_serving();
    assert_eq!(world.bindings(), [r#"Subject a:web {"w"}"#, r#"Prefix b: {"r"}"#]);

    // A role that does not exist delays neither a withdrawal nor another grant.
    let pods = world.uids();
    world.declare(&json!([account("job", "missing"), account("web", "r")]));
    world.actions();
    assert_eq!(world.bindings(), [r#"Subject a:web {"r"}"#]);

    world.declare(&json!([account("web", "r")]));
    (world.issuer_url, world.spec["serviceAccounts"]["audience"]) = ("https://new", json!("new"));
    world.converge_serving();
    let issuer = &world.trust.as_ref().unwrap().issuer;
    assert_eq!((&*issuer.url, &issuer.audiences[..]), ("https://new", &["new".to_owned()][..]));
    assert_eq!((world.bindings().len(), world.uids()), (1, pods));

    world.trust.as_mut().unwrap().refresh_error = Some("403".to_owned());
    assert_eq!(decide(&world.observe()).1.condition("Degraded").unwrap().reason, "IssuerFailed");
    world.declare(&json!([account("web", "r"), account("web", "w")]));
    assert_eq!(decide(&world.observe()).1.condition("SpecValid").unwrap().status, "False");

    world.spec.as_object_mut().unwrap().remove("serviceAccounts");
    world.converge_serving();
    assert!(world.trust.is_none());
}
