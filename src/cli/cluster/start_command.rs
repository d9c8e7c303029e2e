//! The command that starts a new member, as `cluster add` and `cluster replace` print it.
//!
//! It has the settings of a running node, the model: its settings file, and its flags and variables
//! as flags. Only the id, the addresses and, on the same host, the directory differ.

use std::{net::SocketAddr, path::Path};

use crate::{
    cli::context::Context,
    server::{Adapter, parse_ip_port},
};
use quorate_harness::node::{certificates::NodeFiles, process::shell_word};
use quorate_proto::{
    cluster::v1::{ListMembersResponse, Member, MemberState},
    config::v1::Setting,
};

/// By default, the client port is this far below the peer port, and the admin port this far above.
const PORT_DISTANCE: u16 = 10;

/// The settings that a new member does not take from the model's flags.
const OWN: [&str; 5] = ["bootstrap", "initial_cluster", "restore", "zone", "admin_token_file"];

/// Settings by their names in the file.
type Values = Vec<(String, String)>;

pub(super) fn start_command(
    context: &Context,
    new: &Member,
    list: &ListMembersResponse,
    model: &[Setting],
) -> String {
    let mut values = settings(new, list, model);
    if let Some(dir) = &context.up_dir {
        let path = |path: &Path| path.display().to_string();
        set(&mut values, "data_dir", path(&dir.join(format!("node-{}", new.node_id))));
        if context.found_ca.is_some() {
            for (flag, file) in NodeFiles::for_joining(dir).flags() {
                set(&mut values, &flag[2..].replace('-', "_"), path(file));
            }
        }
    }
    let flags = values.iter().map(|(name, value)| match (name.replace('_', "-"), &**value) {
        (flag, "true") => format!("--{flag}"),
        (flag, "") => format!("--{flag}="),
        (flag, value) => format!("--{flag} {}", shell_word(value)),
    });
    let program = std::env::args().next().unwrap_or_else(|| "quorate".to_owned());
    format!("{} node {}", shell_word(&program), Vec::from_iter(flags).join(" "))
}

fn set(values: &mut Values, name: &str, value: String) {
    match values.iter_mut().find(|(known, _)| known == name) {
        Some((_, old)) => *old = value,
        None => values.push((name.to_owned(), value)),
    }
}

fn split(address: &str) -> (&str, u16) {
    let (host, port) = address.rsplit_once(':').unwrap_or_default();
    (host, port.parse().unwrap_or_default())
}

fn settings(new: &Member, list: &ListMembersResponse, model: &[Setting]) -> Values {
    let of_model = |name: &str| {
        model.iter().find(|setting| setting.name == name).map_or("", |setting| &setting.value)
    };
    let file = model.iter().find_map(|setting| setting.source.strip_prefix("file "));
    let mut values = Values::from_iter(file.map(|file| ("config".to_owned(), file.to_owned())));
    set(&mut values, "id", new.node_id.to_string());

    let (host, port) = split(&new.peer_address);
    let ip = new.peer_address.parse::<SocketAddr>().ok().map(|address| address.ip());
    let is_local = host == "localhost" || ip.is_some_and(|ip| ip.is_loopback());
    let model_ip = parse_ip_port(of_model("peer_listen")).ok().map(|address| address.ip());
    let shares_host = is_local || (ip.is_some() && ip == model_ip);
    let mut dir = Path::new(of_model("data_dir")).to_owned();
    if shares_host {
        dir.set_file_name(format!("node-{}", new.node_id));
    }
    set(&mut values, "data_dir", dir.display().to_string());

    let (same, others): (Vec<_>, Vec<_>) =
        list.members.iter().partition(|member| member.peer_address == new.peer_address);
    let client =
        same.iter().map(|node| node.client_address.clone()).find(|address| !address.is_empty());
    let client = client.unwrap_or_else(|| format!("{host}:{}", port.saturating_sub(PORT_DISTANCE)));
    // The model's address of an optional listener, on the new host. One host cannot share a port.
    let moved = |listen: &str, distance: u16| match split(of_model(listen)) {
        ("", _) => None,
        _ if shares_host => Some(format!("{host}:{}", port.saturating_add(distance))),
        (_, port) => Some(format!("{host}:{port}")),
    };
    let adapters = Adapter::ALL.map(|adapter| {
        let info = adapter.info();
        let advertise = info.advertise_flag.map(|_| format!("{}_advertise", info.name));
        (format!("{}_listen", info.name), advertise.unwrap_or_default(), info.port_offset)
    });
    let mut listeners = vec![
        ("listen", "advertise", Some(client)),
        ("peer_listen", "peer_advertise", Some(new.peer_address.clone())),
    ];
    for (listen, advertise, offset) in &adapters {
        listeners.push((
            listen.as_str(),
            advertise.as_str(),
            moved(listen, offset - PORT_DISTANCE),
        ));
    }
    listeners.push(("admin_listen", "", moved("admin_listen", PORT_DISTANCE)));
    listeners.push(("dns_listen", "", moved("dns_listen", 4 * PORT_DISTANCE)));
    for (listen, advertise, address) in listeners {
        let Some(address) = address else { continue };
        let (host, port) = split(&address);
        let is_ip = address.parse::<SocketAddr>().is_ok();
        let model = parse_ip_port(of_model(listen));
        let is_private =
            advertise.is_empty() && model.is_ok_and(|address| address.ip().is_loopback());
        let ip = match host {
            _ if is_private && !is_local => "127.0.0.1",
            _ if is_ip => host,
            "localhost" => "127.0.0.1",
            _ if model_ip.is_some_and(|ip| ip.is_ipv6()) => "[::]",
            _ => "0.0.0.0",
        };
        set(&mut values, listen, format!("{ip}:{port}"));
        // A name that is not the model's own belongs to all nodes, and the new one takes it below.
        let name = split(of_model(advertise)).0;
        let is_shared =
            advertise == "xds_advertise" && !["", split(of_model("advertise")).0].contains(&name);
        if !advertise.is_empty() && !is_shared && (!is_ip || !of_model(advertise).is_empty()) {
            set(&mut values, advertise, address);
        }
    }
    set(&mut values, "join", voter_addresses(&others));

    if file.is_some() && !of_model("zone").is_empty() {
        set(&mut values, "zone", String::new());
    }

    inherit_flags(&mut values, model);
    values
}

/// The peer addresses of the voters, separated by commas.
fn voter_addresses(members: &[&Member]) -> String {
    let voters = members.iter().filter(|member| member.state() == MemberState::Voter);
    let peers = voters.map(|voter| &*voter.peer_address).filter(|address| !address.is_empty());
    Vec::from_iter(peers).join(",")
}

/// Copies the settings that the model has from flags or variables, except those of one node only.
fn inherit_flags(values: &mut Values, model: &[Setting]) {
    for Setting { name, value, source, .. } in model {
        let is_flag = source == "flag" || source.starts_with("variable ");
        let is_own = OWN.contains(&&**name) || values.iter().any(|(known, _)| known == name);
        if is_flag && !is_own && value != "false" {
            set(values, name, value.clone());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn printed(peer_address: &str, model: &[(&str, &str, &str)]) -> String {
        let member = |node_id, peer: &str, client: &str| Member {
            node_id,
            peer_address: peer.to_owned(),
            client_address: client.to_owned(),
            state: MemberState::Voter.into(),
            ..Member::default()
        };
        let members = vec![member(1, "db1:7411", ""), member(3, "db3:7411", "10.0.0.3:80")];
        let model = Vec::from_iter(model.iter().map(|&(name, value, source)| Setting {
            name: name.to_owned(),
            value: value.to_owned(),
            source: source.to_owned(),
            ..Setting::default()
        }));
        let list = ListMembersResponse { members, ..Default::default() };
        let values = settings(&member(4, peer_address, ""), &list, &model);
        Vec::from_iter(values.iter().map(|(name, value)| format!("{name}={value}"))).join(" ")
    }

    #[test]
    fn a_new_member_gets_the_models_settings_with_addresses_of_its_own() {
        let model = [
            ("admin_listen", "127.0.0.1:7421", "default"),
            ("bootstrap", "true", "flag"),
            ("data_dir", "/data/quorate", "file /etc/q.toml"),
            ("etcd_listen", "0.0.0.0:2379", "variable QUORATE_ETCD_LISTEN"),
            ("tls_cert", "node.pem", "flag"),
            ("zone", "a", "file /etc/q.toml"),
        ];
        assert_eq!(
            printed("db3:7411", &model),
            "config=/etc/q.toml id=4 data_dir=/data/quorate listen=10.0.0.3:80 \
             peer_listen=0.0.0.0:7411 peer_advertise=db3:7411 etcd_listen=0.0.0.0:2379 \
             etcd_advertise=db3:2379 admin_listen=127.0.0.1:7421 join=db1:7411 zone= \
             tls_cert=node.pem"
        );
        let local = printed("127.0.0.1:7414", &model);
        for part in ["data_dir=/data/node-4", "listen=127.0.0.1:7404", ":7434", ":7424"] {
            assert!(local.contains(part), "{local}");
        }
        let xds = [("xds_listen", "0.0.0.0:7461", "flag"), ("xds_advertise", "all:7461", "flag")];
        let shared = printed("db3:7411", &xds);
        assert!(shared.ends_with("xds_listen=0.0.0.0:7461 join=db1:7411 xds_advertise=all:7461"));
    }
}
