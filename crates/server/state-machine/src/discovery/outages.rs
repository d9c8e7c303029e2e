//! Finds the services that have no usable instance, in pages of bounded work. No command depends on this file.

use super::{
    instances::{decode_instance, row_key},
    lost::{self, LostRow},
};
use crate::core::{Key, Keyspace, Table, View, decode, rows::keyspace, rows::write_buffer, text};
use quorate_proto::{
    NODE_SERVICE,
    discovery::v1::{Health, Instance, Maintenance},
};
use quorate_store::StoreError;
use quorate_types::{KeyRange, LogTime};

/// A service without a usable instance.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServiceOutage {
    /// The service's name.
    pub service: String,
    /// One of its instances, or the last that it had.
    pub instance_id: String,
    /// What is wrong with that instance.
    pub cause: OutageCause,
    /// The time of day at which the outage began, if the state records it.
    pub since: Option<LogTime>,
}

/// Why an instance is not usable.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum OutageCause {
    /// The instance's session has expired.
    Expired,
    /// The instance was removed because it stayed critical.
    Removed,
    /// The instance has this health, and its check has given this reason.
    Unusable(Health, String),
}

/// Outages, and where the next page starts; `None` at the end.
type Outages = (Vec<ServiceOutage>, Option<Vec<u8>>);

impl View {
    /// The services that have lost their last instance, from a name on.
    ///
    /// # Errors
    /// If the store cannot be read.
    pub fn lost_services(&self, from: &[u8], count_max: usize) -> Result<Outages, StoreError> {
        let mut found = Vec::new();
        for row in self.reader().scan(&lost::key(from), lost::key(b"").prefix().end.as_deref()) {
            let (key, value) = row?;
            if found.len() == count_max {
                return Ok((found, Some(key[1..].to_vec())));
            }
            let LostRow { instance_id, time_ms, was_critical, .. } = decode(value)?;
            let cause = if was_critical { OutageCause::Removed } else { OutageCause::Expired };
            let since = Some(LogTime::from_millis(time_ms));
            found.push(ServiceOutage { service: text(&key[1..])?, instance_id, cause, since });
        }
        Ok((found, None))
    }

    /// The services whose instances are all unusable. It examines at most `count_max` instances, and none
    /// after the first usable one of a service. So a page starts within a service only after unusable ones.
    ///
    /// # Errors
    /// If the store cannot be read.
    pub fn unusable_services(&self, from: &[u8], count_max: usize) -> Result<Outages, StoreError> {
        let rows_from = |start: Vec<u8>| {
            let range = KeyRange { start: start.into(), end: None };
            keyspace::rows(self.reader().as_ref(), Keyspace::Instances, &range)
        };
        let mut rows = rows_from(from.to_vec());
        let mut found = Vec::new();
        // The outage of the current service, while all its instances so far are unusable.
        let mut open = None::<ServiceOutage>;
        let mut examined = 0;
        while let Some(row) = rows.next().transpose()? {
            let instance = decode_instance(row.value)?;
            found.extend(open.take_if(|outage| outage.service != instance.service));
            if examined == count_max {
                return Ok((found, Some(row.key.to_vec())));
            }
            examined += 1;
            let health = instance.health();
            if matches!(health, Health::Passing | Health::Warning)
                || instance.service == NODE_SERVICE
            {
                open = None;
                // A zero byte follows the service in each key, so this skips to the next service.
                rows = rows_from([instance.service.as_bytes(), b"\x01"].concat());
                continue;
            }
            let mut since = self.maintenance_start(&instance)?;
            if let Some(outage) = &open {
                // The outage began with the last maintenance. Its start is unknown if an instance
                // is unusable for another reason.
                since = since.zip(outage.since).map(|(own, others)| own.max(others));
            }
            let Instance { service, instance_id, health_detail, .. } = instance;
            let cause = OutageCause::Unusable(health, health_detail);
            open = Some(ServiceOutage { service, instance_id, cause, since });
        }
        found.extend(open);
        Ok((found, None))
    }

    fn maintenance_start(&self, instance: &Instance) -> Result<Option<LogTime>, StoreError> {
        if instance.health() != Health::Maintenance {
            return Ok(None);
        }
        let key =
            Key::of(Table::Maintenance).raw(&row_key(&instance.service, &instance.instance_id));
        let row = write_buffer::load::<Maintenance>(self.reader().as_ref(), &key)?;
        Ok(row.and_then(|row| row.start_time).map(LogTime::from_timestamp))
    }
}
