//! Each attack against each listener: the node stays small, and serves its users.
//!
//! Half of the connections come from many addresses, and then half from that of the users. The growth
//! is the peak of the resident memory above its size before the node's first attack.

use std::{env, net::Ipv4Addr};

use futures_util::future::join_all;
use quorate::testing::{Cluster, ClusterBuilder};

use super::{
    flood::{attack, trickle},
    listeners::{Attack, Dose, Listener, Script},
    target::{HOME, MIB, Target, is_full_size, must},
};

const GROWTH_MAX: usize = 64 * MIB;

/// The connections of the guarantee.
const FULL_SIZE: usize = 4_000;

/// The connections of each combination in the gate, and a limit that they exceed.
const SHORT_SIZE: usize = 320;
const SHORT_LIMIT: &str = "connections_max = 256";

/// What most connections send, and what those at the beginning and the end of each half do.
const LIGHT: Dose = Dose { requests: 4, bytes: 128 << 10 };
const HEAVY: Dose = Dose { requests: 400, bytes: 16 * MIB };

/// The connections that are opened at once. More could overflow the listener's backlog.
const WAVE: usize = 40;

/// `QUORATE_ONLY` selects the combinations whose label contains its text.
fn label(listener: &Listener, attack: Attack) -> String {
    format!("{attack:?} on {}", listener.name)
}

/// The resident code, except at full size. An unoptimized node loads several MiB of it at its first calls.
fn excluded(target: &Target) -> usize {
    if is_full_size() { 0 } else { target.memory("RssFile") }
}

/// A node and its initial size.
async fn start(builder: ClusterBuilder, size: usize) -> (Target, usize) {
    let settings = if size < FULL_SIZE { SHORT_LIMIT } else { "" };
    let target = Target::start(builder.auth().settings(settings)).await;
    let initial = target.reset_peak() - excluded(&target);
    (target, initial)
}

/// Opens `size` connections that use these attacks in turn, and returns the node's peak.
async fn withstand(target: &Target, attacks: &[(&Listener, Attack)], size: usize) -> usize {
    let label = match attacks {
        [(listener, attack)] => label(listener, *attack),
        _ => "all attacks".to_owned(),
    };
    let step = |what: &str| format!("under {label}, {what}");
    let scripts: Vec<[Script; 2]> = (attacks.iter())
        .map(|(listener, attack)| {
            [LIGHT, HEAVY].map(|dose| listener.protocol.script(*attack, dose))
        })
        .collect();
    let mut tenant = must(&step("the tenant's watch"), target.tenant()).await;
    target.reset_peak();
    let (half, mut sockets) = (size / 2, Vec::new());
    let heavy = (half / 100).max(2);
    for is_spread in [true, false] {
        for first in (0..half).step_by(WAVE) {
            let wave = (first..half.min(first + WAVE)).map(|number| {
                let from = Ipv4Addr::new(127, 1, 0, 1 + (number % 250) as u8);
                let is_heavy = number < heavy || half - number <= heavy;
                let index = number % attacks.len();
                let script = &scripts[index][usize::from(is_heavy)];
                attack(&attacks[index].0.port, if is_spread { from } else { HOME }, script, None)
            });
            sockets.extend(join_all(wave).await.into_iter().flatten());
            must(&step("a probe"), target.probe("GET /livez")).await;
        }
        if attacks.iter().all(|(_, attack)| *attack == Attack::SlowHeaders) {
            trickle(&mut sockets);
        }
        must(&step("an operator's call"), target.admits_operators()).await;
        must(&step("the tenant's open connection"), tenant.is_served()).await;
        let anew = async { target.tenant().await?.is_served().await };
        must(&step("the tenant's new connection"), anew).await;
        for (listener, _) in attacks {
            let what = step(&format!("a visit of {}", listener.name));
            must(&what, listener.visit(HOME, &target.admin)).await;
        }
    }
    target.memory("VmHWM") - excluded(target)
}

async fn run_matrix(builder: ClusterBuilder) {
    let size = if is_full_size() { FULL_SIZE } else { SHORT_SIZE };
    let (mut target, mut initial) = start(builder.clone(), size).await;
    let mut too_large = Vec::new();
    println!("Growth in MiB under {size} connections:\n");
    println!("| listener | {} |", Attack::ALL.map(|attack| format!("{attack:?}")).join(" | "));
    println!("|---|{}", "---:|".repeat(Attack::ALL.len()));
    for index in 0..target.listeners.len() {
        let mut row = format!("| {} |", target.listeners[index].name);
        for attack in Attack::ALL {
            let listener = &target.listeners[index];
            if !label(listener, attack).contains(&env::var("QUORATE_ONLY").unwrap_or_default()) {
                row += " |";
                continue;
            }
            let growth =
                withstand(&target, &[(listener, attack)], size).await.saturating_sub(initial);
            row += &format!(" {} |", growth.div_ceil(MIB));
            too_large.extend((growth > GROWTH_MAX).then_some((listener.name, attack)));
            if is_full_size() {
                (target, initial) = start(builder.clone(), size).await;
            }
        }
        println!("{row}");
    }
    assert!(too_large.is_empty(), "the node has grown by more than 64 MiB: {too_large:?}");
}

#[tokio::test]
#[ignore = "a matrix; the part `strangers` of .ci/conformance runs it"]
async fn under_each_attack_on_each_listener_a_node_stays_small_and_serves_its_users() {
    run_matrix(Cluster::builder(1)).await;
}

#[tokio::test]
#[ignore = "its handshakes take minutes; the part `strangers` of .ci/conformance runs it"]
async fn so_it_does_with_tls() {
    run_matrix(Cluster::builder(1).tls()).await;
}

#[tokio::test]
#[ignore = "slow: .ci/slow runs it"]
async fn so_it_does_under_all_attacks_on_all_listeners_at_once() {
    let sizes =
        [(false, FULL_SIZE), (true, if is_full_size() { FULL_SIZE } else { 2 * SHORT_SIZE })];
    for (has_tls, size) in sizes {
        let builder = Cluster::builder(1);
        let (target, initial) = start(if has_tls { builder.tls() } else { builder }, size).await;
        let on_each = |attack| target.listeners.iter().map(move |listener| (listener, attack));
        let attacks = Vec::from_iter(Attack::ALL.into_iter().flat_map(on_each));
        let growth = withstand(&target, &attacks, size).await.saturating_sub(initial);
        println!("All at once, {size} connections, TLS {has_tls}: {} MiB", growth.div_ceil(MIB));
        assert!(growth <= GROWTH_MAX, "the node has grown by {growth} bytes");
    }
}
