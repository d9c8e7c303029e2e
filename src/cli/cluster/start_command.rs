//! The command that starts a new member, as `cluster add` and `cluster replace` print it.
//!
//! It has the settings of a running node, the model: its settings file, and its flags and variables
//! as flags. Only the id, the addresses and, on the same host, the directory differ.

use std::{
    net::{IpAddr, SocketAddr},
    path::Path,
};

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

/// On the model's host, the DNS port is this far above the peer port.
const DNS_PORT_DISTANCE: u16 = 40;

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
                set(&mut values, &flag.trim_start_matches("--").replace('-', "_"), path(file));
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

/// The value of a setting of the model, unless it is unset.
fn value_of<'a>(model: &'a [Setting], name: &str) -> Option<&'a str> {
    let setting = model.iter().find(|setting| setting.name == name)?;
    if setting.value.is_empty() { None } else { Some(&setting.value) }
}

fn host_of<'a>(model: &'a [Setting], name: &str) -> Option<&'a str> {
    let (host, _) = split(value_of(model, name)?);
    if host.is_empty() { None } else { Some(host) }
}

fn ip_of(model: &[Setting], name: &str) -> Option<IpAddr> {
    parse_ip_port(value_of(model, name)?).ok().map(|address| address.ip())
}

fn settings(new: &Member, list: &ListMembersResponse, model: &[Setting]) -> Values {
    let placement = Placement::new(new, model);
    let file = model.iter().find_map(|setting| setting.source.strip_prefix("file "));
    let (at_same_address, others): (Vec<_>, Vec<_>) =
        list.members.iter().partition(|member| member.peer_address == new.peer_address);

    let mut values = Values::new();
    if let Some(file) = file {
        set(&mut values, "config", file.to_owned());
    }
    set(&mut values, "id", new.node_id.to_string());
    set(&mut values, "data_dir", placement.data_dir());
    for listener in placement.listeners(placement.client_address(&at_same_address)) {
        set(&mut values, &listener.listen_setting, placement.bind_address(&listener));
        if let Some(setting) = &listener.advertise_setting
            && placement.must_advertise(setting, &listener.address)
        {
            set(&mut values, setting, listener.address);
        }
    }
    set(&mut values, "join", voter_addresses(&others));
    if file.is_some() && value_of(model, "zone").is_some() {
        // The new member may be in another zone, so an empty flag overrides the model's file.
        set(&mut values, "zone", String::new());
    }
    inherit_flags(&mut values, model);
    values
}

/// A listener of the new member.
struct Listener {
    listen_setting: String,
    /// `None` if nodes do not publish this listener's address.
    advertise_setting: Option<String>,
    /// The address at which others reach the listener.
    address: String,
}

/// Where the new member runs, relative to the model.
struct Placement<'a> {
    member: &'a Member,
    model: &'a [Setting],
    is_loopback: bool,
    /// On the model's host, the member needs other ports and another directory than the model.
    shares_host: bool,
}

impl<'a> Placement<'a> {
    fn new(member: &'a Member, model: &'a [Setting]) -> Self {
        let (host, _) = split(&member.peer_address);
        let ip = member.peer_address.parse::<SocketAddr>().ok().map(|address| address.ip());
        let is_loopback = host == "localhost" || ip.is_some_and(|ip| ip.is_loopback());
        let shares_host = is_loopback || (ip.is_some() && ip == ip_of(model, "peer_listen"));
        Self { member, model, is_loopback, shares_host }
    }

    fn data_dir(&self) -> String {
        let mut dir = Path::new(value_of(self.model, "data_dir").unwrap_or_default()).to_owned();
        if self.shares_host {
            dir.set_file_name(format!("node-{}", self.member.node_id));
        }
        dir.display().to_string()
    }

    /// A member that takes over a peer address also takes over its client address.
    fn client_address(&self, at_same_address: &[&Member]) -> String {
        if let Some(old) = at_same_address.iter().find(|old| !old.client_address.is_empty()) {
            return old.client_address.clone();
        }
        let (host, peer_port) = split(&self.member.peer_address);
        format!("{host}:{}", peer_port.saturating_sub(PORT_DISTANCE))
    }

    fn listeners(&self, client_address: String) -> Vec<Listener> {
        let mut listeners = vec![
            Listener {
                listen_setting: "listen".to_owned(),
                advertise_setting: Some("advertise".to_owned()),
                address: client_address,
            },
            Listener {
                listen_setting: "peer_listen".to_owned(),
                advertise_setting: Some("peer_advertise".to_owned()),
                address: self.member.peer_address.clone(),
            },
        ];
        for adapter in Adapter::ALL {
            let info = adapter.info();
            let advertise = info.advertise_flag.map(|_| format!("{}_advertise", info.name));
            // An adapter's offset counts from the client port.
            let above_peer_port = info.port_offset - PORT_DISTANCE;
            listeners.extend(self.optional_listener(info.name, advertise, above_peer_port));
        }
        listeners.extend(self.optional_listener("admin", None, PORT_DISTANCE));
        listeners.extend(self.optional_listener("dns", None, DNS_PORT_DISTANCE));
        listeners
    }

    /// The model's listener with this name, moved to the new host; `None` if the model has none.
    fn optional_listener(
        &self,
        name: &str,
        advertise_setting: Option<String>,
        above_peer_port: u16,
    ) -> Option<Listener> {
        let listen_setting = format!("{name}_listen");
        let (model_host, model_port) = split(value_of(self.model, &listen_setting)?);
        if model_host.is_empty() {
            return None;
        }
        let (host, peer_port) = split(&self.member.peer_address);
        let port =
            if self.shares_host { peer_port.saturating_add(above_peer_port) } else { model_port };
        Some(Listener { listen_setting, advertise_setting, address: format!("{host}:{port}") })
    }

    /// A listener binds an IP address, so a host's name becomes all interfaces.
    fn bind_address(&self, listener: &Listener) -> String {
        let (host, port) = split(&listener.address);
        // An unpublished listener that the model keeps on loopback must not become reachable.
        let is_private = listener.advertise_setting.is_none()
            && ip_of(self.model, &listener.listen_setting).is_some_and(|ip| ip.is_loopback());
        let ip = if host == "localhost" || (is_private && !self.is_loopback) {
            "127.0.0.1"
        } else if listener.address.parse::<SocketAddr>().is_ok() {
            host
        } else if ip_of(self.model, "peer_listen").is_some_and(|ip| ip.is_ipv6()) {
            "[::]"
        } else {
            "0.0.0.0"
        };
        format!("{ip}:{port}")
    }

    /// Whether the member needs this setting: to publish a name, or to override the model's value.
    fn must_advertise(&self, setting: &str, address: &str) -> bool {
        // An xDS name that is not the model's own belongs to all nodes, so the member inherits it.
        let host = host_of(self.model, setting);
        if setting == "xds_advertise" && host.is_some() && host != host_of(self.model, "advertise")
        {
            return false;
        }
        address.parse::<SocketAddr>().is_err() || value_of(self.model, setting).is_some()
    }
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
