//! The response to a DNS query, as a function of the state. `docs/reference/discovery.md` lists the
//! names.
//!
//! The node is authoritative for one domain, and never forwards a query.

use std::{
    net::{IpAddr, SocketAddr},
    sync::Arc,
};

use hickory_proto::{
    op::{Edns, Header, Message, MessageType, Metadata, OpCode, Query, ResponseCode},
    rr::{
        DNSClass, Name, RData, Record, RecordType,
        rdata::{CNAME, NS, SOA, SRV},
    },
    serialize::binary::BinDecodable as _,
};

use super::listing::Listing;
use quorate_proto::{
    NODE_SERVICE,
    discovery::v1::{Health, Instance},
};
use quorate_types::Rng;

/// How long resolvers may cache a response, also a negative one, in seconds.
const TTL_SECONDS: u32 = 5;
/// The largest UDP response, in bytes. It avoids fragmentation (DNS Flag Day 2020).
const UDP_BYTES_MAX: u16 = 1_232;
/// The most records in an answer. This many of the longest SRV records fit into a TCP message.
const RECORDS_MAX: usize = 200;
/// The most aliases in an answer. The limit ends loops of aliases.
const ALIASES_MAX: usize = 8;

/// Finds the instances of a service by the prefix of its namespace and its name in lower case;
/// `None` if the state cannot be read.
type Services<'a> = &'a dyn Fn(&str, &str) -> Option<Arc<Listing>>;

/// How a query arrived.
#[derive(Clone, Copy, Debug)]
pub(super) enum Transport {
    Udp,
    Tcp,
}

/// The encoded response; `None` if the bytes are no query. `rng` orders the records.
pub(super) fn respond(
    services: Services<'_>,
    domain: &Name,
    query: &[u8],
    transport: Transport,
    rng: &mut Rng,
) -> Option<Vec<u8>> {
    let asked = Header::from_bytes(query).ok()?.metadata;
    // Answering a response could start a loop between two servers.
    if asked.message_type != MessageType::Query {
        return None;
    }
    let mut response = Message::response(asked.id, asked.op_code);
    response.metadata = Metadata::response_from_request(&asked);
    // A malformed query is treated like one without a question.
    let request = Message::from_vec(query).unwrap_or_else(|_| response.clone());
    if let Some(edns) = &request.edns {
        // The DO bit is copied even if nothing is signed (RFC 3225 §3).
        let dnssec_ok = edns.flags().dnssec_ok;
        response.edns.insert(Edns::new()).set_max_payload(UDP_BYTES_MAX).set_dnssec_ok(dnssec_ok);
    }
    response.queries.extend(request.queries.first().cloned());
    response.metadata.response_code = match request.queries.as_slice() {
        _ if asked.op_code != OpCode::Query => ResponseCode::NotImp,
        _ if request.version() > 0 => ResponseCode::BADVERS,
        [question] => answer(services, domain, question, &mut response, rng),
        _ => ResponseCode::FormErr,
    };
    let bytes_max = match transport {
        Transport::Udp => request.max_payload().min(UDP_BYTES_MAX),
        Transport::Tcp => u16::MAX,
    };
    encode(response, bytes_max.into())
}

/// Omits additional records first, which is no truncation (RFC 2181 §9). A truncated response
/// keeps some answers for resolvers that cannot use TCP.
fn encode(mut response: Message, bytes_max: usize) -> Option<Vec<u8>> {
    loop {
        let bytes = response.to_vec().ok()?;
        if bytes.len() <= bytes_max {
            return Some(bytes);
        }
        if response.additionals.is_empty() {
            response.answers.pop().or_else(|| response.authorities.pop())?;
            response.answers.truncate((response.answers.len() * bytes_max).div_ceil(bytes.len()));
            response.metadata.truncation = true;
        }
        response.additionals.clear();
    }
}

/// Adds the records for a question to the response.
fn answer(
    services: Services<'_>,
    domain: &Name,
    question: &Query,
    response: &mut Message,
    rng: &mut Rng,
) -> ResponseCode {
    let kind = question.query_type();
    if !domain.zone_of(question.name())
        || !matches!(question.query_class(), DNSClass::IN | DNSClass::ANY)
        || matches!(kind, RecordType::AXFR | RecordType::IXFR)
    {
        return ResponseCode::Refused;
    }
    response.metadata.authoritative = true;
    // An alias in the domain is followed, and its target decides the code (RFC 1034 §4.3.2, 6604).
    let mut question = question.clone();
    for _ in 0..=ALIASES_MAX {
        let (code, alias) = add_records(services, domain, &question, response, rng);
        match alias.filter(|alias| kind != RecordType::CNAME && domain.zone_of(alias)) {
            Some(alias) => question = Query::query(alias, kind),
            None => return code,
        }
    }
    response.answers.clear();
    ResponseCode::ServFail
}

/// Adds the records of one name. Also returns the target if the name is an alias.
fn add_records(
    services: Services<'_>,
    domain: &Name,
    question: &Query,
    response: &mut Message,
    rng: &mut Rng,
) -> (ResponseCode, Option<Name>) {
    let kind = question.query_type();
    let (code, mut found) = match look_up(services, domain, question) {
        Ok(found) => (ResponseCode::NoError, found),
        Err(code) => (code, Vec::new()),
    };
    found.retain(|data| {
        kind == RecordType::ANY || [kind, RecordType::CNAME].contains(&data.record_type())
    });
    let record = |name: &Name, data| Record::from_rdata(name.clone(), TTL_SECONDS, data);
    if found.is_empty() {
        response.authorities.push(record(domain, soa(domain)));
    }
    while !found.is_empty() && response.answers.len() < RECORDS_MAX {
        let data = found.swap_remove(rng.below(found.len() as u64) as usize);
        let alias = if let RData::CNAME(CNAME(alias)) = &data { Some(alias.clone()) } else { None };
        if let RData::SRV(SRV { target, .. }) | RData::NS(NS(target)) = &data
            && let Some(ip) = ip_of(target, domain)
        {
            add_once(&mut response.additionals, record(target, ip.into()));
        }
        add_once(&mut response.answers, record(question.name(), data));
        // A name has at most one alias (RFC 2181 §10.1).
        if alias.is_some() {
            return (code, alias);
        }
    }
    (code, None)
}

/// Instances may share a host, but a set of records has no duplicates (RFC 2181 §5).
fn add_once(records: &mut Vec<Record>, record: Record) {
    if records.iter().all(|other| other.data != record.data) {
        records.push(record);
    }
}

/// The data of a name in the domain, including all of the question's type.
fn look_up(
    services: Services<'_>,
    domain: &Name,
    question: &Query,
) -> Result<Vec<RData>, ResponseCode> {
    let name = question.name().to_lowercase();
    let labels = name.iter().take(name.iter().len() - domain.iter().len()).map(str::from_utf8);
    let labels: Vec<_> = labels.collect::<Result<_, _>>().map_err(|_| ResponseCode::NXDomain)?;
    let (labels, prefix) = match labels.as_slice() {
        [] => return apex(services, domain),
        // NXDOMAIN would deny all names below these (RFC 8020).
        ["addr" | "ns"] => return Ok(Vec::new()),
        [_, "addr"] => return Ok(vec![ip_of(&name, domain).ok_or(ResponseCode::NXDomain)?.into()]),
        [rest @ .., namespace, "ns"] => (rest, format!("{namespace}/")),
        all => (all, String::new()),
    };
    let is_srv_name = matches!(*labels, [_, "_tcp", "service"]);
    let (service, zone) = match *labels {
        // These names have names below them too. They exist for any namespace, so they reveal none.
        [] | ["service"] | ["_tcp", "service"] => return Ok(Vec::new()),
        [service, "_tcp", "service"] if service.starts_with('_') => (&service[1..], None),
        [service, "service"] => (service, None),
        [zone, service, "service"] => (service, Some(zone)),
        _ => return Err(ResponseCode::NXDomain),
    };
    let listing = services(&prefix, service).ok_or(ResponseCode::ServFail)?;
    let mut instances = listing
        .instances
        .iter()
        .filter(|instance| zone.is_none_or(|zone| instance.zone.eq_ignore_ascii_case(zone)));
    let usable = instances
        .clone()
        .filter(|instance| matches!(instance.health(), Health::Passing | Health::Warning));
    if !listing.is_complete && usable.clone().next().is_none() {
        return Err(ResponseCode::ServFail);
    }
    if instances.next().is_none() {
        return Err(ResponseCode::NXDomain);
    }
    let kind = question.query_type();
    let mut found = Vec::new();
    if matches!(kind, RecordType::SRV | RecordType::ANY) {
        found.extend(usable.clone().filter_map(|instance| srv(instance, domain)));
    }
    if kind != RecordType::SRV {
        let addresses =
            usable.clone().filter_map(|instance| instance.address.parse::<SocketAddr>().ok());
        found.extend(addresses.map(|address| RData::from(address.ip())));
    }
    // An alias would hide the IP addresses of other instances. Resolvers follow a cached one for SRV
    // too, so the name for SRV never has one.
    if found.is_empty()
        && !is_srv_name
        && matches!(kind, RecordType::A | RecordType::AAAA | RecordType::CNAME)
    {
        let hosts = usable.filter_map(|found| target(found, domain)).filter(|host| *host != name);
        found.extend(hosts.map(|host| RData::CNAME(CNAME(host))));
    }
    Ok(found)
}

/// The records of the domain itself. As in Consul, its name servers are the nodes of the cluster.
fn apex(services: Services<'_>, domain: &Name) -> Result<Vec<RData>, ResponseCode> {
    let nodes = services("", NODE_SERVICE).ok_or(ResponseCode::ServFail)?;
    let names = nodes.instances.iter().filter_map(|node| target(node, domain));
    Ok(names.map(|name| RData::NS(NS(name))).chain([soa(domain)]).collect())
}

/// The name of an instance's host; `None` if that is no DNS name.
fn target(instance: &Instance, domain: &Name) -> Option<Name> {
    if let Ok(address) = instance.address.parse::<SocketAddr>() {
        return name_of(address.ip(), domain);
    }
    let mut name = Name::from_ascii(instance.address.rsplit_once(':')?.0).ok()?;
    name.set_fqdn(true);
    Some(name)
}

fn srv(instance: &Instance, domain: &Name) -> Option<RData> {
    let (_, port) = instance.address.rsplit_once(':')?;
    let target = target(instance, domain)?;
    Some(RData::SRV(SRV::new(1, instance.weight.try_into().ok()?, port.parse().ok()?, target)))
}

/// `HEX.addr.DOMAIN`, as in Consul: the target of an SRV record must be a name.
fn name_of(ip: IpAddr, domain: &Name) -> Option<Name> {
    let hex = match ip {
        IpAddr::V4(ip) => format!("{:08x}", ip.to_bits()),
        IpAddr::V6(ip) => format!("{:032x}", ip.to_bits()),
    };
    Name::from_labels([hex.as_bytes(), b"addr"].into_iter().chain(domain.iter())).ok()
}

/// The inverse of [`name_of`].
fn ip_of(name: &Name, domain: &Name) -> Option<IpAddr> {
    let hex = str::from_utf8(name.iter().next()?).ok()?;
    let ip = match hex.len() {
        8 => IpAddr::V4(u32::from_str_radix(hex, 16).ok()?.into()),
        _ => IpAddr::V6(u128::from_str_radix(hex, 16).ok()?.into()),
    };
    (name_of(ip, domain)? == *name).then_some(ip)
}

/// The domain's SOA record. There are no secondaries, so serial, refresh, retry and expiry are
/// arbitrary. Only the last field matters: the TTL of negative responses (RFC 2308).
fn soa(domain: &Name) -> RData {
    let below = |labels: &[&'static str]| {
        let labels = labels.iter().map(|label| label.as_bytes()).chain(domain.iter());
        Name::from_labels(labels).expect("the domain leaves space for these labels")
    };
    let nodes = below(&[NODE_SERVICE, "service"]);
    let mailbox = below(&["hostmaster"]);
    RData::SOA(SOA::new(nodes, mailbox, 1, 3_600, 600, 86_400, TTL_SECONDS))
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_proto::{command::v1::command::Op, discovery::v1::RegisterRequest};
    use quorate_state_machine::testing::Harness;

    #[test]
    fn any_gets_the_records_of_all_types_and_the_flags_of_dnssec_are_copied() {
        let mut h = Harness::new();
        for address in ["10.0.0.1:80", "[fd00::1]:80", "host.example:80"] {
            let (service, address) = ("web".into(), address.into());
            h.apply(Op::Register(RegisterRequest { service, address, ..Default::default() }));
        }
        let domain = Name::from_ascii("q.").unwrap();
        let listings = crate::discovery::listing::Listings::default();
        let services = |_: &str, name: &str| listings.get(&h.view(), name).ok();
        for (name, expected) in [
            ("web.service.q.", "A AAAA SRV SRV SRV"),
            ("_web._tcp.service.q.", "A AAAA SRV SRV SRV"),
            ("0a000001.addr.q.", "A"),
            ("q.", "SOA"),
            ("service.q.", ""),
            ("other.service.q.", ""),
        ] {
            for (class, flag) in
                [(DNSClass::IN, false), (DNSClass::IN, true), (DNSClass::ANY, true)]
            {
                let mut question = Query::query(Name::from_ascii(name).unwrap(), RecordType::ANY);
                question.set_query_class(class);
                let mut query = Message::new(1, MessageType::Query, OpCode::Query);
                query.add_query(question).metadata.checking_disabled = flag;
                query.edns.insert(Edns::new()).set_dnssec_ok(flag);
                let query = query.to_vec().unwrap();
                let response =
                    respond(&services, &domain, &query, Transport::Tcp, &mut Rng::new(1));
                let response = Message::from_vec(&response.unwrap()).unwrap();
                let mut types: Vec<_> = response
                    .answers
                    .iter()
                    .map(|record| record.record_type().to_string())
                    .collect();
                types.sort();
                assert_eq!(types.join(" "), expected, "{name}");
                assert_eq!(response.metadata.checking_disabled, flag, "{name}");
                assert_eq!(response.edns.unwrap().flags().dnssec_ok, flag, "{name}");
            }
        }
    }

    #[test]
    fn an_alias_in_the_domain_is_followed_and_a_loop_ends() {
        use {RecordType as Type, ResponseCode as Code};
        let mut h = Harness::new();
        for (service, address) in [
            ("web", "10.0.0.1:80"),
            ("alias", "web.service.q:80"),
            ("far", "alias.service.q:80"),
            ("out", "host.example:80"),
            ("broken", "absent.service.q:80"),
            ("ping", "pong.service.q:80"),
            ("pong", "ping.service.q:80"),
        ] {
            let (service, address) = (service.into(), address.into());
            h.apply(Op::Register(RegisterRequest { service, address, ..Default::default() }));
        }
        let domain = Name::from_ascii("q.").unwrap();
        let listings = crate::discovery::listing::Listings::default();
        let services = |_: &str, name: &str| listings.get(&h.view(), name).ok();
        for (service, kind, code, expected) in [
            ("far", Type::A, Code::NoError, "CNAME CNAME A"),
            ("far", Type::CNAME, Code::NoError, "CNAME"),
            ("alias", Type::AAAA, Code::NoError, "CNAME SOA"),
            ("out", Type::A, Code::NoError, "CNAME"),
            ("broken", Type::A, Code::NXDomain, "CNAME SOA"),
            ("ping", Type::A, Code::ServFail, ""),
        ] {
            let name = Name::from_ascii(format!("{service}.service.q.")).unwrap();
            let question = Query::query(name, kind);
            let mut response = Message::response(1, OpCode::Query);
            let got = answer(&services, &domain, &question, &mut response, &mut Rng::new(1));
            let records = response.answers.iter().chain(&response.authorities);
            let types: Vec<_> = records.map(|record| record.record_type().to_string()).collect();
            assert_eq!((got, types.join(" ").as_str()), (code, expected), "{service} {kind}");
        }
    }

    #[test]
    fn fuzz_dns_queries() {
        let mut h = Harness::new();
        for n in 0..30 {
            let address = format!("[::{n}]:80");
            h.apply(Op::Register(RegisterRequest {
                service: "web".into(),
                address,
                ..Default::default()
            }));
        }
        let domain = Name::from_ascii("q.").unwrap();
        let good = ["_web._tcp.service.q.", "7f000001.addr.q.", "*.q."].map(|name| {
            let mut query = Message::new(1, MessageType::Query, OpCode::Query);
            query.add_query(Query::query(Name::from_ascii(name).unwrap(), RecordType::SRV));
            query.set_edns(Edns::new()).to_vec().unwrap()
        });
        let listings = crate::discovery::listing::Listings::default();
        let services = |_: &str, name: &str| listings.get(&h.view(), name).ok();
        quorate_fuzz::Target::new("dns queries", 2_000).allocating(64, 4 << 20).made(
            |rng| quorate_fuzz::mutate(&good, rng),
            |query, rng| {
                let Some(response) = respond(&services, &domain, query, Transport::Udp, rng) else {
                    return;
                };
                assert!(response.len() <= UDP_BYTES_MAX.into());
                Message::from_vec(&response).expect("a response is well formed");
                assert_eq!(respond(&services, &domain, &response, Transport::Udp, rng), None);
            },
        );
    }
}
