//! Generates a plan from a seed, with swarm testing: each family of faults is randomly enabled or
//! disabled, because runs with all faults at once make less progress than those with a few.

use crate::{
    plan::{
        DiskFault, Fault, FaultFamily, LEADER, Mounted, Plan, Settings, Timed, VERSION, contenders,
        damage, disk_troubles,
        features::{Features, Workload},
        file::NODES_MAX,
        panics, rot,
    },
    workload::{Expect, Family, Intent, Planned, RENEWED_TTL_MS, Shape, generate},
};
use quorate_state_machine::Limits;
use quorate_types::Rng;

/// The number of renewals of the client that only renews sessions.
const RENEWALS: u64 = 150;
/// The number of intents of the client that binds keys to sessions.
const HOARDINGS: u64 = 80;
/// The number of steps of a client that consumes events.
const CONSUMPTIONS: u64 = 60;
/// The number of steps of a client that changes documents.
const PUBLICATIONS: u64 = 40;
/// The number of other intents in a plan with transactions, shards or topics.
const INTENTS_BESIDE_APPLICATIONS: usize = 40;
/// The start of the faults: the cluster exists by then.
const FAULTS_FROM_MS: u64 = 1_500;
/// The number of intents if each write takes a second.
const INTENTS_OF_SLOW_DISKS: usize = 120;

/// Generates the plan of a seed.
#[must_use]
pub fn draw(seed: u64) -> Plan {
    let root = Rng::new(seed);
    let nodes = [3, 3, 3, 3, 5, 5, 1, 2, 4][pick(&mut root.stream("nodes"), 9)];
    let features = Features::draw(nodes, &mut root.stream("features"));
    let mut settings = settings(seed, nodes, &features, &mut root.stream("settings"));
    let has_slow_disks =
        !features.disk_troubles && slow_disks(&mut settings, &mut root.stream("slow disks"));
    let faults = faults(&mut settings, &features, &root);

    // After a repair of log time, requests with ids from the wrong clocks may be applied again.
    let is_repaired = faults.iter().any(|timed| matches!(timed.fault, Fault::RepairTime { .. }));
    let forgets = &mut root.stream("forgets");
    if forgets.below(4) == 0 && !is_repaired && !settings.tenants && !settings.leases {
        settings.remembered_requests = [3, 5, 10][pick(forgets, 3)];
    }
    let intents = intents(&settings, &features, has_slow_disks, &root);
    Plan { settings, faults, intents }
}

/// Draws the faults in the order of time, and sets the clocks that they need.
fn faults(settings: &mut Settings, features: &Features, root: &Rng) -> Vec<Timed> {
    if features.disk_troubles {
        return disk_troubles::draw(settings, &mut root.stream("disk troubles"));
    }
    let families = families(&mut root.stream("families"));
    let mut faults = Vec::new();
    for &family in &families {
        let mut rng = root.stream(&format!("faults {family:?}"));
        let heavy = families.len() < 4;
        for _ in 0..1 + rng.below(if heavy { 8 } else { 4 }) {
            let span = settings.faults_until_ms.saturating_sub(FAULTS_FROM_MS).max(1);
            let at_ms = FAULTS_FROM_MS + rng.below(span);
            let fault = fault(family, settings, &mut rng);
            faults.extend(fault.map(|fault| Timed { at_ms, fault }));
        }
    }
    let company = in_company(&faults, &families, settings, &mut root.stream("company"));
    faults.extend(company);
    faults.extend(misled(settings, &mut root.stream("misled")));
    faults.extend(wrong_mount(settings, &mut root.stream("mount")));
    spare_a_majority(settings, &mut faults);
    faults.extend(wrong_clocks(settings, &mut root.stream("wrong clocks")));
    if settings.founders > 0 {
        // Any node may come to be a majority. The operator destroys disks when one can be spared.
        settings.skew_ms = Vec::new();
        settings.drift_ppm = Vec::new();
        faults.retain(|planned| {
            !planned.fault.loses_disk() && !matches!(planned.fault, Fault::Jump { .. })
        });
    }
    hover(&mut faults, &mut root.stream("hover"));
    if features.file_damage {
        faults.retain(|timed| {
            use Fault::{Duplicate, Jump, Reorder, RepairTime};
            matches!(
                timed.fault,
                Duplicate { .. } | Reorder { .. } | Jump { .. } | RepairTime { .. }
            )
        });
        faults.extend(damage::draw(settings, &mut root.stream("damage")));
    }
    if features.panics {
        faults.extend(panics::draw(settings, &mut root.stream("panics")));
    }
    if features.rot {
        faults.extend(rot::draw(settings, &mut root.stream("rot")));
    }
    faults.sort_by_key(|timed| timed.at_ms);
    faults
}

fn intents(
    settings: &Settings,
    features: &Features,
    has_slow_disks: bool,
    root: &Rng,
) -> Vec<Planned> {
    let shape = shape(settings, &mut root.stream("shape"));
    let mut intents = generate(&shape, &mut root.stream("intents"));
    if has_slow_disks {
        intents.truncate(INTENTS_OF_SLOW_DISKS);
    }
    in_bursts(&mut intents, &mut root.stream("bursts"));
    at_the_edge(&mut intents, &mut root.stream("edge"));
    intents.extend(keeper(&intents, settings, &mut root.stream("keeper")));
    if features.small_limits {
        intents.extend(hoarder(&intents, settings, &mut root.stream("hoarder")));
    }
    if features.append_conditions {
        append_once(&mut intents);
    }
    if features.consumers {
        intents.extend(consumers(&intents, settings, &mut root.stream("consumers")));
    }
    if features.contenders {
        intents.extend(contenders::draw(&intents, settings, &mut root.stream("contenders")));
    }
    if features.documents {
        intents.extend(publishers(&intents, settings, &mut root.stream("publishers")));
    }
    if features.disk_troubles {
        intents.extend(disk_troubles::writer(&intents, settings));
    }
    if settings.has_application() {
        intents.truncate(INTENTS_BESIDE_APPLICATIONS);
    }
    if !settings.records_events() {
        intents.retain(|Planned { intent, .. }| {
            !matches!(
                intent,
                Intent::Append { .. } | Intent::ReadStream { .. } | Intent::Consume { .. }
            )
        });
    }
    intents
}

/// Precedes half of the shortages of disk space with brief ones, whose reports share a batch.
fn hover(faults: &mut Vec<Timed>, rng: &mut Rng) {
    for Timed { at_ms, fault } in faults.clone() {
        if let Fault::Short { node, .. } = fault
            && rng.below(2) == 0
        {
            let brief =
                |n: u64| Timed { at_ms: at_ms - 12 * n, fault: Fault::Short { node, for_ms: 5 } };
            faults.extend((1..=8).map(brief));
        }
    }
}

/// Makes every other append one of those of which only one may take place.
fn append_once(intents: &mut [Planned]) {
    let appends = intents.iter_mut().filter_map(|planned| match &mut planned.intent {
        Intent::Append { expect, .. } if *expect == Expect::Anything => Some(expect),
        _ => None,
    });
    appends.step_by(2).for_each(|expect| *expect = Expect::Once);
}

fn settings(seed: u64, nodes: u64, features: &Features, rng: &mut Rng) -> Settings {
    let one_of = |rng: &mut Rng, of: &[u64]| of[pick(rng, of.len())];
    let latency = one_of(rng, &[50, 200, 1_000, 5_000]);
    let sync = one_of(rng, &[50, 500, 2_000, 10_000]);
    let apply = one_of(rng, &[20, 200, 2_000]);
    let heartbeat_ms = one_of(rng, &[50, 50, 100]);
    let clocks = rng.below(2) == 0;
    let mut each = |bound: u64| -> Vec<i64> {
        let one = |rng: &mut Rng| rng.below(2 * bound + 1).cast_signed() - bound.cast_signed();
        (0..nodes).map(|_| if clocks { one(rng) } else { 0 }).collect()
    };
    let drift_ppm = each(20_000);
    let skew_ms = each(10_000);
    let mut settings = Settings {
        quorate_plan: VERSION,
        seed,
        nodes,
        founders: 0,
        readers: rng.below(3),
        faults_until_ms: 29_500 + rng.below(5_000),
        heartbeat_ms,
        election_ms: (heartbeat_ms * 6, heartbeat_ms * 12),
        retained_log_bytes: one_of(rng, &[10, 10, 1_000, 64_000, 1 << 20]),
        stored_log_bytes: [None, Some(0), Some(0), Some(100_000), Some(1 << 30)][pick(rng, 5)],
        segment_bytes: one_of(rng, &[4_096, 8_192, 32_768, 262_144]),
        retained_revisions: one_of(rng, &[10, 50, 100_000]),
        command_keys: Limits::default().keys,
        released: Limits::default().released,
        latency_us: (latency, latency * 4),
        sync_us: (sync, sync * 4),
        apply_us: (apply, apply * 4),
        drift_ppm,
        skew_ms,
        deletion_limits: features.deletion_limits,
        disk_troubles: features.disk_troubles,
        event_limits: features.event_limits,
        tight_disks: features.tight_disks,
        upgrades: features.upgrades,
        probes: features.probes,
        queries: features.queries,
        groups: features.groups,
        tenants: features.workload == Workload::Tenants,
        leases: features.workload == Workload::Leases,
        transactions: features.workload == Workload::Transactions,
        shards: features.workload == Workload::Shards,
        topics: features.workload == Workload::Topics,
        failing_loads: features.failing_loads,
        owner_kills: if features.queries { rng.below(3) } else { 0 },
        near_leader: rng.below(2) == 0,
        remembered_requests: 0,
        bug: None,
    };
    adjust_sizes(&mut settings, features);
    settings
}

/// Replaces drawn sizes by those that the features need.
fn adjust_sizes(settings: &mut Settings, features: &Features) {
    if features.member_changes {
        settings.founders = settings.nodes;
        settings.nodes = NODES_MAX;
    }
    if features.workload != Workload::Clients {
        // A short log makes snapshots frequent.
        settings.retained_log_bytes = 1_000;
    }
    if settings.stored_log_bytes > Some(0) {
        settings.retained_log_bytes = settings.retained_log_bytes.min(1_000);
    }
    if features.rot {
        // As on a real node, the log on disk reaches back to the retained checkpoint.
        settings.stored_log_bytes = Some(1 << 30);
    }
    if settings.leases {
        // The model counts no work. Its large leases exceed what an entry releases of a session.
        settings.released = 8;
    } else if features.small_limits {
        settings.command_keys = 32;
        settings.released = 8;
    }
    if !settings.records_events() {
        settings.readers = 0;
    }
}

/// In some plans, a sync takes about as long as an election timeout.
fn slow_disks(settings: &mut Settings, rng: &mut Rng) -> bool {
    let slow = rng.below(12) == 0;
    if slow {
        settings.heartbeat_ms = 50;
        settings.election_ms = (300, 600);
        settings.sync_us = (400_000, 700_000);
    }
    slow
}

/// Clocks that are wrong by hours to years. Usually they belong to a minority, which must not
/// affect log time. In some plans, all clocks are ahead at first and are then corrected, and log
/// time is repaired.
fn wrong_clocks(settings: &mut Settings, rng: &mut Rng) -> Vec<Timed> {
    let hours = [1, 24, 24 * 365, 24 * 3_650][pick(rng, 4)];
    let far = (hours * 3_600_000 + rng.below(3_600_000)).cast_signed();
    let until = settings.faults_until_ms;
    let jump = |node, at_ms, by_ms| Timed { at_ms, fault: Fault::Jump { node, by_ms } };
    match rng.below(8) {
        0..3 => {
            let first = rng.below(settings.nodes);
            let ahead = rng.below(4) > 0;
            let by_ms = if ahead { far } else { -far };
            let wrong = (0..(settings.nodes - 1) / 2).map(|n| 1 + (first + n) % settings.nodes);
            wrong.map(|node| jump(node, rng.below(until / 2), by_ms)).collect()
        }
        3 => {
            settings.skew_ms.iter_mut().for_each(|skew| *skew += far);
            let right = until / 4 + rng.below(until / 4);
            let mut faults: Vec<Timed> =
                (1..=settings.nodes).map(|node| jump(node, right, -far)).collect();
            for at_ms in [right + 2_000, right + 6_000] {
                let node = 1 + rng.below(settings.nodes);
                faults.push(Timed { at_ms, fault: Fault::RepairTime { node } });
            }
            faults
        }
        _ => Vec::new(),
    }
}

/// Failures come in groups: sometimes a node fails again soon.
fn in_company(
    faults: &[Timed],
    families: &[FaultFamily],
    settings: &Settings,
    rng: &mut Rng,
) -> Vec<Timed> {
    let mut company = Vec::new();
    for Timed { at_ms, fault: first } in faults {
        let [node] = first.nodes()[..] else { continue };
        if rng.below(3) > 0 {
            continue;
        }
        let family = families[pick(rng, families.len())];
        let crash = families.contains(&FaultFamily::Crash) && rng.below(2) == 0;
        let family = if crash { FaultFamily::Crash } else { family };
        let at_ms = at_ms + rng.below(2_000);
        let Some(mut fault) = fault(family, settings, rng) else { continue };
        if let [again] = &mut fault.nodes_mut()[..] {
            **again = node;
        }
        if !fault.loses_disk() {
            company.push(Timed { at_ms, fault });
        }
    }
    company
}

/// In every second plan, nodes are started with a wrong list of members: only itself, or too many.
fn misled(settings: &Settings, rng: &mut Rng) -> Vec<Timed> {
    let span = settings.faults_until_ms.saturating_sub(FAULTS_FROM_MS).max(1);
    let times = if rng.below(2) == 0 { 0 } else { 1 + rng.below(3) };
    let one = |rng: &mut Rng| {
        let node = if rng.below(2) == 0 { LEADER } else { 1 + rng.below(settings.nodes) };
        let alone = settings.nodes > 1 && rng.below(4) > 0;
        let others = if alone { Vec::new() } else { (1..=settings.nodes + 1).collect() };
        let fault = Fault::Mislead { node, others, for_ms: rng.below(1_500) };
        Timed { at_ms: FAULTS_FROM_MS + rng.below(span), fault }
    };
    (0..times).map(|_| one(rng)).collect()
}

/// In every fourth plan, a node starts once without its log, or with a file of another member.
fn wrong_mount(settings: &Settings, rng: &mut Rng) -> Option<Timed> {
    if rng.below(4) > 0 {
        return None;
    }
    let span = settings.faults_until_ms.saturating_sub(FAULTS_FROM_MS).max(1);
    let node = if rng.below(2) == 0 { LEADER } else { 1 + rng.below(settings.nodes) };
    let finds = [Mounted::NoLog, Mounted::OtherLog, Mounted::OtherState][pick(rng, 3)];
    let fault = Fault::Mount { node, finds, for_ms: rng.below(1_500) };
    Some(Timed { at_ms: FAULTS_FROM_MS + rng.below(span), fault })
}

/// In every second plan, clients send most calls without pauses, and rest in between.
fn in_bursts(intents: &mut [Planned], rng: &mut Rng) {
    if rng.below(2) == 0 {
        return;
    }
    for intent in intents {
        intent.think_ms = if rng.below(4) > 0 { rng.below(4) } else { 4 * intent.think_ms };
    }
}

/// In every second plan, sessions are also renewed shortly before or after they expire.
fn at_the_edge(intents: &mut Vec<Planned>, rng: &mut Rng) {
    if rng.below(2) == 0 {
        return;
    }
    for mut planned in core::mem::take(intents) {
        if let Intent::OpenSession { ttl_ms } = &mut planned.intent {
            *ttl_ms = RENEWED_TTL_MS;
        }
        let client = planned.client;
        let again = matches!(planned.intent, Intent::RenewSession).then_some(Intent::RenewSession);
        intents.push(planned);
        let think_ms = RENEWED_TTL_MS - 30 + rng.below(60);
        intents.extend(again.map(|intent| Planned { client, think_ms, intent }));
    }
}

/// If there are sessions, an additional client only keeps one alive.
fn keeper(intents: &[Planned], settings: &Settings, rng: &mut Rng) -> Vec<Planned> {
    if !intents.iter().any(|planned| matches!(planned.intent, Intent::RenewSession)) {
        return Vec::new();
    }
    let client = 1 + intents.iter().map(|planned| planned.client).max().unwrap_or(0);
    let think_ms_max = 2 * settings.faults_until_ms / RENEWALS;
    let renewal =
        |_| Planned { client, think_ms: rng.below(think_ms_max), intent: Intent::RenewSession };
    (0..RENEWALS).map(renewal).collect()
}

/// A client that binds more keys to its sessions than an entry with small limits can release, and
/// deletes more than such an entry can.
fn hoarder(intents: &[Planned], settings: &Settings, rng: &mut Rng) -> Vec<Planned> {
    let client = 1 + intents.iter().map(|planned| planned.client).max().unwrap_or(0);
    let think_ms_max = 2 * settings.faults_until_ms / HOARDINGS;
    let draw = |_| {
        let intent = match rng.below(10) {
            0..6 => Intent::Bind { count: 8 + rng.below(28) },
            6..8 => Intent::RenewSession,
            8 => Intent::CloseSession,
            _ => Intent::Clear,
        };
        Planned { client, think_ms: rng.below(think_ms_max), intent }
    };
    (0..HOARDINGS).map(draw).collect()
}

/// Two clients that change the same document.
fn publishers(intents: &[Planned], settings: &Settings, rng: &mut Rng) -> Vec<Planned> {
    let first = 1 + intents.iter().map(|planned| planned.client).max().unwrap_or(0);
    let think_ms_max = 2 * settings.faults_until_ms / PUBLICATIONS;
    let draw = |n| {
        let intent = Intent::Configure { document: "d".to_owned() };
        Planned { client: first + n % 2, think_ms: rng.below(think_ms_max), intent }
    };
    (0..2 * PUBLICATIONS).map(draw).collect()
}

/// Three clients that share the work on the events.
fn consumers(intents: &[Planned], settings: &Settings, rng: &mut Rng) -> Vec<Planned> {
    let first = 1 + intents.iter().map(|planned| planned.client).max().unwrap_or(0);
    let think_ms_max = 2 * settings.faults_until_ms / CONSUMPTIONS;
    let draw = |n| {
        let group = if rng.below(2) == 0 { "g" } else { "go" };
        let intent = Intent::Consume { group: group.to_owned() };
        Planned { client: first + n % 3, think_ms: rng.below(think_ms_max), intent }
    };
    (0..3 * CONSUMPTIONS).map(draw).collect()
}

fn families(rng: &mut Rng) -> Vec<FaultFamily> {
    FaultFamily::ALL.into_iter().filter(|_| rng.below(2) == 0).collect()
}

fn shape(settings: &Settings, rng: &mut Rng) -> Shape {
    let mut families: Vec<Family> = Family::ALL.into_iter().filter(|_| rng.below(2) == 0).collect();
    if families.is_empty() {
        families.push(Family::ALL[pick(rng, Family::ALL.len())]);
    }
    let clients = [2, 3, 4, 5, 6, 8, 12][pick(rng, 7)];
    let intents = 300 + rng.below(200);
    // As many as fit before the faults stop, if every call is answered immediately.
    let think_ms_max = 2 * settings.faults_until_ms * clients / intents;
    Shape { families, clients, intents, names: 1 + rng.below(4), think_ms_max }
}

fn pick(rng: &mut Rng, len: usize) -> usize {
    usize::try_from(rng.below(len as u64)).expect("it was a length")
}

fn fault(family: FaultFamily, settings: &Settings, rng: &mut Rng) -> Option<Fault> {
    let nodes = settings.nodes;
    let most = if family == FaultFamily::Partition { 3 } else { 2 };
    let aimed = rng.below(4) < most && family != FaultFamily::LostDisk;
    let node = if aimed { LEADER } else { 1 + rng.below(nodes) };
    let other = 1 + (node + rng.below(nodes.saturating_sub(1).max(1))) % nodes;
    // Usually short, so that many things happen; sometimes longer than any timeout.
    let for_ms = match rng.below(4) {
        0 => rng.below(100),
        1 => rng.below(700),
        2 => rng.below(3_000),
        _ => rng.below(8_000),
    };
    let percent = 1 + rng.below(40);
    let alone = nodes == 1;
    Some(match family {
        FaultFamily::Crash => Fault::Crash { node, for_ms },
        FaultFamily::Kill => Fault::Kill { node, for_ms },
        FaultFamily::Pause => Fault::Pause { node, for_ms },
        FaultFamily::LostDisk if rng.below(2) == 0 => Fault::Wipe { node, for_ms },
        FaultFamily::LostDisk => Fault::BitFlip { node, for_ms },
        FaultFamily::Disk => {
            use DiskFault::{Full, Sync, SyncDirectory, Write};
            let kind = [Write, Sync, SyncDirectory, Full][pick(rng, 4)];
            Fault::Disk { node, kind, after: rng.below(30), for_ms }
        }
        FaultFamily::Stall => match rng.below(3) {
            0 => Fault::Stall { node, for_ms },
            1 => Fault::SlowApply { node, for_ms },
            _ => Fault::Short { node, for_ms },
        },
        _ if alone && !matches!(family, FaultFamily::Clock | FaultFamily::Transfer) => return None,
        FaultFamily::Partition => {
            let side = (1..=nodes).filter(|_| rng.below(2) == 0).collect();
            let side = if aimed { vec![LEADER] } else { side };
            // Often just long enough for an election.
            let for_ms = if rng.below(2) == 0 { 300 + rng.below(1_200) } else { for_ms };
            Fault::Partition { side, for_ms, silent: rng.below(2) == 0 }
        }
        FaultFamily::OneWay => Fault::OneWay { from: node, to: other, for_ms },
        FaultFamily::Break => Fault::Break { a: node, b: other },
        FaultFamily::Loss => Fault::Loss { percent, for_ms },
        FaultFamily::Duplicate => Fault::Duplicate { percent, for_ms },
        FaultFamily::Reorder => Fault::Reorder { percent, for_ms },
        FaultFamily::Delay => Fault::Delay { up_to_ms: 1 + rng.below(400), for_ms },
        FaultFamily::Clock => {
            Fault::Jump { node, by_ms: rng.below(120_000).cast_signed() - 60_000 }
        }
        FaultFamily::Transfer => Fault::Transfer { to: node },
    })
}

/// Limits the permanently lost disks, so that a majority stays intact.
fn spare_a_majority(settings: &Settings, faults: &mut Vec<Timed>) {
    let most = (settings.nodes as usize - 1) / 2;
    let mut lost = std::collections::BTreeSet::new();
    faults.retain(|timed| {
        timed.fault.nodes().iter().all(|&node| {
            let loses = timed.fault.loses_disk();
            !loses || lost.contains(&node) || (lost.len() < most && lost.insert(node))
        })
    });
}
