//! Which addresses a node may probe. Only a probe that passes this rule becomes a check.
//!
//! Networks match only IP addresses, never names, which could resolve differently later.

use std::{net::SocketAddr, str::FromStr, sync::Arc};

use ipnet::IpNet;

use quorate_health::{
    Check, Outcome,
    checks::{Grpc, Http, Target, Tcp},
};
use quorate_net::{ProbeTrust, probe_config};
use quorate_proto::discovery::v1::{Probe, probe::Kind};

/// The setting `probe_targets`.
#[derive(Clone, Debug)]
pub(crate) struct ProbeTargets(Arc<[Rule]>);

#[derive(Debug)]
enum Rule {
    OwnAddress,
    OwnHost,
    Network(IpNet),
}

/// The check of a permitted probe.
#[derive(Debug)]
pub(crate) enum Permitted {
    Tcp(Tcp),
    Http(Http),
    Grpc(Grpc),
}

impl quorate_api::ProbePolicy for ProbeTargets {
    fn check(&self, address: &str, probe: &Probe) -> Result<(), String> {
        self.permit(address, probe).map(drop)
    }
}

impl FromStr for ProbeTargets {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if text == "none" {
            return Ok(Self(Arc::default()));
        }
        let rule = |part: &str| match part.trim() {
            "own-address" => Ok(Rule::OwnAddress),
            "own-host" => Ok(Rule::OwnHost),
            part => part.parse().map(Rule::Network).map_err(|_| {
                format!("`{part}` is not own-address, own-host or a network such as 10.0.0.0/8")
            }),
        };
        text.split(',').map(rule).collect::<Result<_, _>>().map(Self)
    }
}

impl ProbeTargets {
    /// The check for the probe of the instance at `own`, or the field and reason of its refusal.
    pub(crate) fn permit(&self, own: &str, probe: &Probe) -> Result<Permitted, String> {
        let (field, address) = match probe.address.as_str() {
            "" => ("address", own),
            other => ("probe.address", other),
        };
        let [own_host, host] =
            [own, address].map(|text| text.rsplit_once(':').map(|(host, _)| host));
        let ip = address.parse::<SocketAddr>().map(|socket| socket.ip().to_canonical()).ok();
        let permits = |rule: &Rule| match rule {
            Rule::OwnAddress => address == own,
            Rule::OwnHost => host == own_host,
            Rule::Network(network) => ip.is_some_and(|ip| network.contains(&ip)),
        };
        if !self.0.iter().any(permits) {
            return Err(format!(
                "`{field}` is {address:?}, which this node may not probe; an operator can permit \
                 it with --probe-targets"
            ));
        }
        let target =
            Target::new(address).map_err(|error| format!("`{field}`: {}", error.reason))?;
        let target = configure(target, probe)?;
        match probe.kind() {
            Kind::Tcp | Kind::Unspecified => Ok(Permitted::Tcp(Tcp::new(target))),
            Kind::Grpc => Ok(Permitted::Grpc(Grpc::new(target, &probe.grpc_service))),
            Kind::Http => {
                let path = if probe.http_path.is_empty() { "/" } else { &probe.http_path };
                Http::new(target, path)
                    .map(Permitted::Http)
                    .map_err(|error| format!("`probe.http_path`: {}", error.reason))
            }
        }
    }
}

/// Adds the headers and TLS of a probe. Neither changes the address that is dialled.
fn configure(mut target: Target, probe: &Probe) -> Result<Target, String> {
    for (name, value) in &probe.headers {
        target = target
            .header(name, value)
            .map_err(|error| format!("`probe.headers`: {}", error.reason))?;
    }
    if !probe.tls {
        return Ok(target);
    }
    if !probe.tls_server_name.is_empty() {
        target = target
            .server_name(&probe.tls_server_name)
            .map_err(|error| format!("`probe.tls_server_name`: {}", error.reason))?;
    }
    let (trust, field) = match probe.tls_ca.as_str() {
        _ if probe.tls_skip_verify => (ProbeTrust::Any, "`probe.tls`"),
        "" => (ProbeTrust::System, "`probe.tls_ca` is needed"),
        pem => (ProbeTrust::Cas(pem), "`probe.tls_ca`"),
    };
    Ok(target.tls(probe_config(trust).map_err(|error| format!("{field}: {error}"))?))
}

impl Check for Permitted {
    async fn run(&self) -> Outcome {
        match self {
            Self::Tcp(check) => check.run().await,
            Self::Http(check) => check.run().await,
            Self::Grpc(check) => check.run().await,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_probe_goes_only_to_the_targets_of_the_setting() {
        let addresses =
            ["", "web:80", "web:81", "db:80", "10.1.2.3:80", "[::ffff:10.1.2.3]:80", "[::1]:80"];
        for (setting, expected) in [
            ("own-address", "yy-----"),
            ("own-host", "yyy----"),
            ("own-address, 10.0.0.0/8", "yy--yy-"),
            ("::/0", "------y"),
            ("none", "-------"),
        ] {
            let targets: ProbeTargets = setting.parse().unwrap();
            let permitted = addresses.map(|address| {
                let probe = Probe { address: address.into(), ..Probe::tcp() };
                if targets.permit("web:80", &probe).is_ok() { "y" } else { "-" }
            });
            assert_eq!(permitted.concat(), expected, "{setting}");
        }
    }
}
