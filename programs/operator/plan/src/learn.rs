//! Updates the record from what a round has seen, and checks the spec against it.

use crate::{
    Observed, Spec, View, bytes,
    record::{FOUNDER, Record, Seat},
    spec::FIRST_LEVEL,
};

impl Record {
    /// The stored record, or else a new one, with what this round has shown.
    pub(crate) fn current(seen: &Observed) -> Self {
        let mut record = seen.record.clone().unwrap_or_else(|| Self::new(seen));
        if let Some(view) = seen.view().filter(|view| view.members.is_some()) {
            record.learn(seen, view);
        }
        record
    }

    fn new(seen: &Observed) -> Self {
        let founded = !seen.claims.is_empty() || seen.was_founded();
        let seat = |member| Seat { member, earlier_pod: None };
        let seats =
            seen.claims.iter().filter_map(|(index, claim)| Some((*index, seat(claim.member?))));
        Self {
            founded,
            restores: seen.spec.as_ref().is_ok_and(|spec| spec.restore.is_some()),
            cluster_id: seen.status.cluster_id.clone(),
            level: 0,
            level_version: None,
            version: None,
            revision: None,
            storage_bytes: 0,
            seats: if founded { seats.collect() } else { [(0, seat(FOUNDER))].into() },
        }
    }

    fn learn(&mut self, seen: &Observed, view: &View) {
        // A new cluster still raises its level, and creates its administrator.
        let is_complete = view.node(FOUNDER).is_some_and(|node| node.level >= node.allowed_level)
            && seen.pods.get(&0).is_some_and(|pod| pod.ready);
        if !(self.founded || is_complete) || self.is_other(view) {
            return;
        }
        self.founded = true;
        self.cluster_id = Some(view.id.clone());
        if view.level() > self.level {
            self.level = view.level();
            let running = seen.pods.iter().filter(|(index, _)| view.has_node_at(**index));
            self.level_version = running.filter_map(|(_, pod)| pod.version).max();
        }
        if let Some(first) = seen.pods.values().next()
            && seen.pods.len() == self.seats.len()
            && seen.pods.values().all(|pod| pod.ready && pod.revision == first.revision)
        {
            self.version = first.version;
            self.revision = Some(first.revision.clone());
        }
        let seated = view.seated();
        self.seats.retain(|index, _| seated.contains_key(index));
        for (index, member) in seated {
            let is_assigned =
                seen.claims.get(&index).is_some_and(|claim| claim.member == Some(member.id))
                    || view.node(member.id).is_some();
            if is_assigned && self.seats.get(&index).is_none_or(|seat| seat.member != member.id) {
                let earlier_pod = seen.pods.get(&index).map(|pod| pod.uid.clone());
                self.seats.insert(index, Seat { member: member.id, earlier_pod });
            }
        }
    }

    /// Whether the nodes that answered belong to another cluster.
    pub(crate) fn is_other(&self, view: &View) -> bool {
        self.cluster_id.as_ref().is_some_and(|id| *id != view.id)
    }

    /// Returns why this cluster cannot change to `spec`.
    pub(crate) fn check(&self, seen: &Observed, spec: &Spec) -> Result<(), String> {
        let wanted = spec.template.version;
        let level = self.level;
        spec.template.check_resources()?;
        if !self.founded {
            if self.restores && spec.restore.is_none() {
                return Err("restore was removed before it succeeded; delete the resource and \
                            its claim, and create it again"
                    .to_owned());
            }
            return Ok(());
        }
        if (1..FIRST_LEVEL).contains(&level) {
            return Err(format!(
                "the cluster has feature level {level}; back it up with release 0.2 at level 2, and \
                 restore that into a new resource"
            ));
        }
        // An expansion that has not reached every claim can be taken back.
        let claims = self.seats.keys().filter_map(|index| seen.claims.get(index));
        let smallest = claims.map(|claim| claim.bytes).min().unwrap_or(0);
        if bytes(&spec.storage.size) < Some(smallest.min(self.storage_bytes)) {
            let size = &spec.storage.size;
            return Err(format!("storage.size is {size}, but volumes cannot shrink; set it back"));
        }
        if let Some(lower) = spec.feature_level.filter(|wanted| *wanted < level) {
            return Err(format!("featureLevel is {lower}, but the cluster has {level}; set that"));
        }
        if let Some(floor) = self.level_version.filter(|floor| wanted.release() < floor.release()) {
            return Err(format!(
                "version {wanted} may not read data of feature level {level}; use {floor} or later"
            ));
        }
        let ready = seen.pods.values().filter(|pod| pod.ready).filter_map(|pod| pod.version);
        match ready.chain(self.version).find(|version| !version.runs_with(wanted)) {
            Some(far) => Err(format!(
                "version {wanted} skips a release after or before {far}; change one release at a time"
            )),
            None => Ok(()),
        }
    }
}
