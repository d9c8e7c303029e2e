//! Reads of instances, services and maintenance.

use prost::Message as _;

use super::instances::{NAME_BYTES_MAX, decode_instance, row_key};
use crate::core::{
    Key, Keyspace, Table, View, invalid,
    limits::{check_metadata, check_text},
    rows::{
        keyspace,
        page::{page_size, page_start},
        write_buffer,
    },
};
use quorate_proto::{
    auth::v1::Kind,
    command::v1::Refusal,
    discovery::v1::{
        Health, Instance, ListMaintenanceRequest, ListMaintenanceResponse, ListServicesResponse,
        Maintenance, Probe, ResolveRequest, ResolveResponse, Service,
    },
};
use quorate_store::StoreError;
use quorate_types::KeyRange;

/// The bytes of examined instances after which a page ends. The page fits into the 4 MiB that gRPC
/// clients accept by default.
const PAGE_BYTES_MAX: usize = 3 << 20;
/// The maximum number of steps of a search for spellings. A search for a DNS label takes at most
/// 127.
const SPELLING_STEPS_MAX: usize = 1_024;

/// Checks the filters of a request for instances.
///
/// # Errors
/// The refusal of the request.
pub fn validate_resolve(request: &ResolveRequest) -> Result<(), Refusal> {
    if request.service.is_empty() {
        return Err(invalid("service is empty"));
    }
    for (at, health) in request.health.iter().enumerate() {
        if matches!(Health::try_from(*health), Ok(Health::Unspecified) | Err(_))
            || request.health[..at].contains(health)
        {
            let message = format!("`health` has {health}; it takes each of 1 to 5 at most once");
            return Err(invalid(message));
        }
    }
    check_text("version", &request.version, 0, NAME_BYTES_MAX)?;
    check_text("page_token", &request.page_token, 0, NAME_BYTES_MAX)?;
    check_metadata(&request.metadata)
}

/// Whether an instance passes the filters of a request.
fn is_selected(request: &ResolveRequest, instance: &Instance) -> bool {
    let has_version = match request.version.strip_suffix('*') {
        Some(prefix) => instance.version.starts_with(prefix),
        None => request.version.is_empty() || instance.version == request.version,
    };
    has_version
        && (request.zone.is_empty() || instance.zone == request.zone)
        && (request.health.is_empty() || request.health.contains(&instance.health))
        && request.metadata.iter().all(|(key, value)| instance.metadata.get(key) == Some(value))
}

impl View {
    /// `discovery.v1.DiscoveryService/Resolve`.
    pub fn resolve(&self, request: &ResolveRequest) -> Result<ResolveResponse, StoreError> {
        let mut range = KeyRange::prefix(&row_key(&request.service, ""));
        range.start = page_start(range.start, &row_key(&request.service, &request.page_token));
        let revision = self.head()?.revision.value();
        let mut page = ResolveResponse { revision, ..ResolveResponse::default() };
        let mut last = String::new();
        let mut bytes = 0;
        for row in keyspace::rows(self.reader().as_ref(), Keyspace::Instances, &range) {
            let is_full =
                request.page_size > 0 && page.instances.len() >= request.page_size as usize;
            if is_full || bytes >= PAGE_BYTES_MAX {
                page.next_page_token = last;
                break;
            }
            let instance = decode_instance(row?.value)?;
            bytes += instance.encoded_len();
            last.clone_from(&instance.instance_id);
            if is_selected(request, &instance) {
                page.instances.push(instance);
            }
        }
        Ok(page)
    }

    /// One instance; `None` if it does not exist.
    pub fn instance(&self, service: &str, id: &str) -> Result<Option<Instance>, StoreError> {
        let row =
            keyspace::row(self.reader().as_ref(), Keyspace::Instances, &row_key(service, id))?;
        row.map(|row| decode_instance(row.value)).transpose()
    }

    /// The probe of an instance with the values of its headers, which no client may see.
    pub fn probe_with_secrets(&self, service: &str, id: &str) -> Result<Option<Probe>, StoreError> {
        let row =
            keyspace::row(self.reader().as_ref(), Keyspace::Instances, &row_key(service, id))?;
        let instance: Option<Instance> =
            row.map(|row| write_buffer::decode(row.value)).transpose()?;
        Ok(instance.and_then(|instance| instance.probe))
    }

    /// The services whose names are `prefix` and then `name` in any ASCII case, in descending byte
    /// order: lower case comes first. Of a service with many spellings, only the first are found.
    pub fn spellings(&self, prefix: &str, name: &str) -> Result<Vec<String>, StoreError> {
        let wanted = row_key(&format!("{prefix}{name}"), "");
        let mut found = Vec::new();
        // A depth-first search: each prefix that some key has is extended by the next byte, in both
        // cases. `wanted` ends with the zero byte that follows the name of a service.
        let mut open = vec![prefix.as_bytes().to_vec()];
        for _ in 0..SPELLING_STEPS_MAX {
            let Some(start) = open.pop() else { break };
            let range = KeyRange::prefix(&start);
            let first =
                keyspace::currents(self.reader().as_ref(), Keyspace::Instances, &range).next();
            if first.transpose()?.is_none() {
                continue;
            }
            let Some(byte) = wanted.get(start.len()) else {
                found.push(write_buffer::text(&start[..start.len() - 1])?);
                continue;
            };
            let longer = |byte: u8| [start.as_slice(), &[byte]].concat();
            if byte.is_ascii_alphabetic() {
                open.push(longer(byte.to_ascii_uppercase()));
            }
            open.push(longer(byte.to_ascii_lowercase()));
        }
        Ok(found)
    }

    /// `discovery.v1.DiscoveryService/ListMaintenance`.
    pub fn maintenance(
        &self,
        request: &ListMaintenanceRequest,
    ) -> Result<ListMaintenanceResponse, StoreError> {
        let table = Key::of(Table::Maintenance);
        let mut range = table.clone().prefix();
        range.start = page_start(range.start, &table.clone().raw(request.page_token.as_bytes()));
        let mut page = ListMaintenanceResponse::default();
        let mut last = Vec::new();
        for row in self.scan_visible(Kind::Service, table, range) {
            if page.entries.len() == page_size(request.page_size) {
                page.next_page_token = write_buffer::text(&last)?;
                break;
            }
            let entry: Maintenance = write_buffer::decode(row?.1)?;
            last = row_key(&entry.service, &entry.instance_id);
            let instance = keyspace::current(self.reader().as_ref(), Keyspace::Instances, &last)?;
            page.entries.push(Maintenance { registered: instance.is_some(), ..entry });
        }
        Ok(page)
    }

    /// All instances, by service and id, for a watch of all services.
    pub fn instances(&self) -> Result<Vec<Instance>, StoreError> {
        let all = KeyRange::prefix(b"");
        let rows = keyspace::rows(self.reader().as_ref(), Keyspace::Instances, &all);
        rows.map(|row| decode_instance(row?.value)).collect()
    }

    /// `discovery.v1.DiscoveryService/ListServices`.
    pub fn services(&self) -> Result<ListServicesResponse, StoreError> {
        let mut services: Vec<Service> = Vec::new();
        let all = KeyRange::prefix(b"");
        // The keys have the names, so no instance is read.
        for row in self.visible_currents(Kind::Service, Keyspace::Instances, &all) {
            let (key, _) = row?;
            let name = key.split(|byte| *byte == 0).next().unwrap_or_default();
            match services.last_mut() {
                Some(last) if last.name.as_bytes() == name => last.instance_count += 1,
                _ => services.push(Service { name: write_buffer::text(name)?, instance_count: 1 }),
            }
        }
        Ok(ListServicesResponse { services, revision: self.head()?.revision.value() })
    }
}
