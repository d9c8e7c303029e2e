//! flagd's sync service, as a provider calls it. `tests/conformance/flagd` runs real providers.

use std::fs;

use quorate::{
    pb::config::v1::{DeleteRequest, Format, PublishRequest, RollbackRequest},
    testing::Cluster,
};
use quorate_flagd::pb::{
    FetchAllFlagsRequest, GetMetadataRequest, SyncFlagsRequest, SyncFlagsResponse,
    flag_sync_service_client::FlagSyncServiceClient,
};
use serde_json::Value;
use tokio::time::timeout;
use tonic::{Code, Request, Streaming, transport::Channel};

use crate::{LIMIT, cli::Cli};

type Provider = FlagSyncServiceClient<Channel>;

async fn provider(cluster: &Cluster) -> Provider {
    Provider::connect(format!("http://{}", cluster.flagd_address(1))).await.expect("it listens")
}

/// Flags in YAML with this default variant.
fn flags(name: &str, default: &str) -> PublishRequest {
    let flag = format!("{{state: ENABLED, variants: {{a: 1, b: 2}}, defaultVariant: {default}}}");
    PublishRequest::new(name, Format::Yaml, format!("flags: {{f: {flag}}}"))
}

fn default_in(json: &str) -> String {
    let document: Value = serde_json::from_str(json).expect("providers get JSON");
    document["flags"]["f"]["defaultVariant"].as_str().expect("it has one").to_owned()
}

async fn sync(provider: &mut Provider, selector: &str) -> Streaming<SyncFlagsResponse> {
    let request = SyncFlagsRequest { selector: selector.to_owned() };
    provider.sync_flags(request).await.expect("the stream opens").into_inner()
}

async fn next(stream: &mut Streaming<SyncFlagsResponse>) -> Result<String, Code> {
    let message = timeout(LIMIT, stream.message()).await.expect("the stream does not hang");
    let response = message.map_err(|status| status.code())?.expect("it never ends with OK");
    Ok(default_in(&response.flag_configuration))
}

async fn fetch(
    provider: &mut Provider,
    selector: &str,
    header: Option<(&'static str, &str)>,
) -> Result<String, Code> {
    let mut request = Request::new(FetchAllFlagsRequest { selector: selector.to_owned() });
    if let Some((name, value)) = header {
        request.metadata_mut().insert(name, value.parse().expect("it is ASCII"));
    }
    let response = provider.fetch_all_flags(request).await.map_err(|status| status.code())?;
    Ok(default_in(&response.get_ref().flag_configuration))
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn a_provider_gets_each_valid_version_and_never_empty_flags() {
    let mut cluster = Cluster::builder(3).flagd().start().await;
    let (configs, mut provider) = (cluster.client().configs(), provider(&cluster).await);
    let metadata = provider.get_metadata(GetMetadataRequest {}).await.unwrap();
    assert!(metadata.get_ref().metadata.is_some());
    assert_eq!(next(&mut sync(&mut provider, "").await).await, Err(Code::NotFound));

    let name = "flags/default";
    configs.publish(flags(name, "a")).await.unwrap();
    let mut stream = sync(&mut provider, "").await;
    assert_eq!(next(&mut stream).await.unwrap(), "a");
    let error = configs.publish(flags(name, "c")).await.unwrap_err();
    assert_eq!(error.fact("path"), Some("/flags/f/defaultVariant"), "{error}");
    configs.publish(flags(name, "b")).await.unwrap();
    assert_eq!(next(&mut stream).await.unwrap(), "b");
    let rollback = RollbackRequest { name: name.into(), version: 1, ..Default::default() };
    configs.rollback(rollback).await.unwrap();
    assert_eq!(next(&mut stream).await.unwrap(), "a");

    configs.publish(flags("shop/flags/web", "b")).await.unwrap();
    let header = Some(("flagd-selector", "flagSetId=shop/web"));
    assert_eq!(fetch(&mut provider, "default", header).await.unwrap(), "b");
    assert_eq!(fetch(&mut provider, "default", None).await.unwrap(), "a");
    configs.delete(DeleteRequest { name: name.into(), ..Default::default() }).await.unwrap();
    assert_eq!(next(&mut stream).await, Err(Code::NotFound));
    assert_eq!(fetch(&mut provider, "", None).await, Err(Code::NotFound));

    let mut stream = sync(&mut provider, "shop/web").await;
    assert_eq!(next(&mut stream).await.unwrap(), "b");
    cluster.kill(2).await;
    cluster.kill(3).await;
    assert!(next(&mut stream).await.is_err(), "a node without a quorum ends the stream");
}

#[tokio::test]
async fn a_provider_without_a_credential_reads_only_what_its_user_was_granted() {
    let cluster = Cluster::builder(1).flagd().auth().start().await;
    let (configs, mut provider) = (cluster.client().configs(), provider(&cluster).await);
    for name in ["flags/open", "flags/secret"] {
        configs.publish(flags(name, "a")).await.unwrap();
    }
    let admin = async |command: &str| {
        let line = format!("--token-file {} {command}", cluster.token_file().display());
        let ended = Cli::of(&cluster).run(&Vec::from_iter(line.split(' '))).await;
        assert_eq!(ended.code, 0, "{ended:?}");
    };
    assert_eq!(fetch(&mut provider, "open", None).await, Err(Code::Unauthenticated));
    admin("role grant flags read document flags/open").await;
    admin("user create flagd-anonymous --role flags").await;
    assert_eq!(fetch(&mut provider, "secret", None).await, Err(Code::PermissionDenied));
    let wrong = Some(("authorization", "Bearer wrong"));
    assert_eq!(fetch(&mut provider, "open", wrong).await, Err(Code::Unauthenticated));
    let bearer = format!("Bearer {}", fs::read_to_string(cluster.token_file()).unwrap().trim());
    assert_eq!(
        fetch(&mut provider, "secret", Some(("authorization", &bearer))).await.unwrap(),
        "a"
    );

    let mut stream = sync(&mut provider, "open").await;
    assert_eq!(next(&mut stream).await.unwrap(), "a");
    admin("role revoke flags read document flags/open").await;
    assert_eq!(next(&mut stream).await, Err(Code::PermissionDenied));
}
