//! Compares puts and reads under enforced permissions with those of an earlier build, in the short
//! turns of `versus`: with a token of Quorate, and with a JWT that the nodes have verified before.
//!
//! The JWT has the size of one of Kubernetes, and is sent in each of the two headers that take it.

use std::{path::Path, sync::Arc, time::Duration};

use tonic::{metadata::AsciiMetadataValue, transport::Channel};

use crate::{
    cells::Bench,
    cluster::{Cluster, Recipe},
    connection::channel,
    error::Error,
    options::{Options, Workload},
    pb::auth::{
        Binding, CreateIssuerRequest, Match, SetBindingRequest,
        auth_service_client::AuthServiceClient,
    },
    permissions::{NAMESPACE, bearer, enforce, of_administrator},
    report::Cell,
    versus::{in_turns, ratio},
};
use quorate_harness::rounds::median;
use quorate_jwt::testing::{AUDIENCE, TestIssuer};

const SUBJECT: &str = "system:serviceaccount:rivals:writer";

/// The bytes of further claims, with which the token has about 1,000.
const CLAIMS_BYTES: usize = 500;

/// Prints the rates of `before`, and the ratios of the recipe's program to them.
pub(crate) async fn run(
    recipe: &Recipe,
    before: &Path,
    options: &Options,
    dir: &Path,
) -> Result<(), Error> {
    let (mut clusters, mut benches) = (Vec::new(), Vec::new());
    let issuer = TestIssuer::start();
    let mut claims = issuer.claims(SUBJECT, Duration::from_secs(86_400));
    claims["pod"] = "0123456789".repeat(CLAIMS_BYTES / 10).into();
    let jwt = issuer.sign(&claims);
    let ascii = |text: String| AsciiMetadataValue::try_from(text).expect("it is ASCII");
    // The second cluster of the earlier build shows the noise.
    let contestants = [
        (before, "authorization", bearer(0), false),
        (before, "authorization", bearer(0), false),
        (&recipe.program, "authorization", bearer(0), false),
        (&recipe.program, "token", ascii(jwt.clone()), true),
        (&recipe.program, "authorization", ascii(format!("Bearer {jwt}")), true),
    ];
    for (program, header, credential, is_jwt) in contestants {
        let recipe = Recipe { program: program.to_owned(), ..recipe.clone() };
        let mut cluster = Cluster::start(&recipe, &dir.join(clusters.len().to_string())).await?;
        let leader = cluster.wait_until_ready().await?;
        let channel = channel(cluster.endpoint(leader)).await?;
        enforce(channel.clone(), 1, 0).await?;
        if is_jwt {
            trust(channel, &issuer).await?;
        }
        let mut bench = Bench::open(&cluster, leader, options).await?;
        bench.set_callers(header, &Arc::from([credential]));
        bench.write(options.memory_puts.max(options.keys)).await?;
        clusters.push(cluster);
        benches.push(bench);
    }
    println!(
        "\nRatios are medians of the turns, with their quartiles. The JWT has {} bytes.\n",
        jwt.len()
    );
    println!("| | before | before, again | token | JWT in `token` | JWT in `authorization` |");
    println!("|---|--:|--:|--:|--:|--:|");
    let workloads = [Workload::Put, Workload::Get];
    for workload in workloads.into_iter().filter(|workload| options.workloads().contains(workload))
    {
        for clients in options.clients_of(workload) {
            let samples = in_turns(&mut benches, workload, clients, options).await?;
            let rates = Vec::from_iter(samples.into_iter().map(|samples| samples.rate));
            let ratios = Vec::from_iter(rates[1..].iter().map(|other| ratio(other, &rates[0])));
            let name = Cell::Rate(workload, clients).name();
            println!("| {name} | {:.0} | {} |", median(&rates[0]), ratios.join(" | "));
        }
    }
    Ok(())
}

/// Registers the issuer, and lets [`SUBJECT`] write.
async fn trust(channel: Channel, issuer: &TestIssuer) -> Result<(), Error> {
    let mut auth = AuthServiceClient::new(channel);
    let request = CreateIssuerRequest {
        name: "pods".into(),
        url: issuer.url().into(),
        audiences: vec![AUDIENCE.into()],
        jwks: issuer.jwks(),
        ..Default::default()
    };
    auth.create_issuer(of_administrator(request)).await?;
    let binding = Binding {
        issuer: "pods".into(),
        r#match: Match::Subject.into(),
        name: SUBJECT.into(),
        roles: vec![format!("{NAMESPACE}/writer")],
        ..Default::default()
    };
    let request = SetBindingRequest { binding: Some(binding), ..Default::default() };
    auth.set_binding(of_administrator(request)).await?;
    Ok(())
}
