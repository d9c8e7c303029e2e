//! Walks the numbers and tokens of all requests, so that none is forgotten. `fields.txt` has their outcomes.

use std::collections::{BTreeMap, BTreeSet};

use prost_reflect::{DescriptorPool, DynamicMessage, Kind, MessageDescriptor, MethodDescriptor};
use quorate::{
    client::{Error, Reason},
    pb::{
        CLUSTER_ID_KEY,
        config::v1::{Format, PublishRequest},
        group::v1::Group,
    },
};
use tonic::{Request, client::Grpc, transport::Endpoint};
use tonic_prost::ProstCodec;

use super::{Site, append};

/// The outcome of each field, and the rest of its line.
fn outcomes() -> BTreeMap<&'static str, (&'static str, &'static str)> {
    let mut outcomes = BTreeMap::new();
    let lines = include_str!("fields.txt").lines();
    for line in lines.filter(|line| !line.is_empty() && !line.starts_with("//")) {
        let (outcome, rest) = line.split_once(' ').expect(line);
        let (fields, example) = rest.split_once(" => ").unwrap_or((rest, ""));
        for field in fields.split(' ') {
            assert!(
                outcomes.insert(field, (outcome, example)).is_none(),
                "{field} is listed twice"
            );
        }
    }
    outcomes
}

/// The RPCs of the client listener and of the etcd listener.
fn methods() -> Vec<MethodDescriptor> {
    let mut methods = Vec::new();
    for descriptors in [quorate::pb::DESCRIPTORS, quorate_etcd_proto::DESCRIPTORS] {
        for service in DescriptorPool::decode(descriptors).expect("they are generated").services() {
            if !["quorate.raft.v1", "quorate.lab.v1"].contains(&service.package_name()) {
                methods.extend(service.methods());
            }
        }
    }
    methods
}

fn area(package: &str) -> &str {
    package.strip_prefix("quorate.").map_or("etcd", |rest| rest.trim_end_matches(".v1"))
}

/// Collects the fields at any depth that have 64 bits, or are named like an id or a token.
fn collect(message: &MessageDescriptor, seen: &mut BTreeSet<String>, found: &mut BTreeSet<String>) {
    if message.package_name() == "google.protobuf" || !seen.insert(message.full_name().to_owned()) {
        return;
    }
    for field in message.fields() {
        let is_number =
            matches!(field.kind(), Kind::Uint64 | Kind::Int64 | Kind::Fixed64 | Kind::Sint64);
        if let Kind::Message(inner) = field.kind() {
            collect(&inner, seen, found);
        } else if is_number || field.name().ends_with("_id") || field.name().ends_with("_token") {
            found.insert(format!(
                "{}.{}.{}",
                area(message.package_name()),
                message.name(),
                field.name()
            ));
        }
    }
}

#[test]
fn every_number_of_every_request_has_an_outcome_after_a_restore() {
    let (outcomes, mut seen, mut fields) = (outcomes(), BTreeSet::new(), BTreeSet::new());
    methods().iter().for_each(|method| collect(&method.input(), &mut seen, &mut fields));
    let any = |field: &str| format!("*.{}", field.rsplit('.').next().unwrap());
    let is_known =
        |field: &str| outcomes.contains_key(field) || outcomes.contains_key(&*any(field));
    let missing = Vec::from_iter(fields.iter().filter(|field| !is_known(field)));
    assert!(missing.is_empty(), "add to tests/api/restored/fields.txt: {missing:#?}");
    for (listed, (outcome, example)) in outcomes.iter() {
        assert!(
            fields.iter().any(|field| field == listed || any(field) == *listed),
            "remove {listed}"
        );
        assert!(
            ["checked", "unique", "own", "plain", "blind"].contains(outcome),
            "{listed}: {outcome}"
        );
        assert_eq!(
            *outcome == "checked",
            !example.is_empty(),
            "{listed}: only a check has an example"
        );
    }
}

#[tokio::test]
async fn every_checked_field_refuses_a_lost_number_and_accepts_one_of_the_backup() {
    let mut site = Site::start().await;
    let client = site.cluster.client();
    let write = async |text: &str| {
        append(&client, "s", 1).await;
        client.configs().publish(PublishRequest::new("d", Format::Json, text)).await.unwrap();
    };
    let group = Group { name: "g".into(), stream: "s".into(), ..Group::default() };
    client.groups().create(group).await.unwrap();
    client.kv().set("k", "1").await.unwrap();
    write("1").await;
    site.save("backup").await;
    let old_id = client.cluster_id().unwrap();
    site.restore("backup").await;
    write("2").await;

    let endpoint = Endpoint::from_shared(format!("http://{}", site.cluster.endpoint(1))).unwrap();
    let (mut grpc, methods) = (Grpc::new(endpoint.connect().await.unwrap()), methods());
    let mut is_lost = async |example: &str, number: u64| {
        let (rpc, json) = example.split_once(' ').unwrap();
        let named = |method: &&MethodDescriptor| {
            rpc == format!("{}/{}", area(method.parent_service().package_name()), method.name())
        };
        let method = methods.iter().find(named).expect(rpc);
        let json =
            json.replace("NEXT", &(number + 1).to_string()).replace("LAST", &number.to_string());
        let mut json = serde_json::Deserializer::from_str(&json);
        let mut request =
            Request::new(DynamicMessage::deserialize(method.input(), &mut json).expect(example));
        request.metadata_mut().insert(CLUSTER_ID_KEY, old_id.parse().unwrap());
        let path = format!("/{}/{}", method.parent_service().full_name(), method.name());
        grpc.ready().await.unwrap();
        let codec = ProstCodec::<DynamicMessage, ()>::default();
        let error = grpc.server_streaming(request, path.parse().unwrap(), codec).await.err();
        error.is_some_and(|status| Error::from(status).reason() == Some(Reason::WrongIdentity))
    };
    let examples = Vec::from_iter(
        outcomes().into_values().map(|outcome| outcome.1).filter(|text| !text.is_empty()),
    );
    for example in &examples {
        assert!(is_lost(example, 2).await, "{example}");
    }
    // The backup has neither a deletion nor an erasure, and the other examples would delete the stream.
    let is_harmless = |example: &&&str| {
        !["deletion", "Erasure", "Delete", "Trim"].iter().any(|word| example.contains(word))
    };
    for example in examples.iter().filter(is_harmless) {
        assert!(!is_lost(example, 1).await, "{example}");
    }
}
