//! The assigner is balanced, minimal and stable, also if its plans are executed in parts.

use proptest::prelude::*;

use super::{Candidate, Placement, Plan, Role, Slot, assign};

fn active(weight: u32) -> Candidate<'static> {
    Candidate {
        role: Role::Active,
        is_in_grace: false,
        had_share: true,
        weight,
        zone: "",
        intake: usize::MAX,
    }
}

fn owned(owner: usize) -> Slot {
    Slot { place: Placement::Owned { owner, is_replaced: false }, pin: None, has_failed: false }
}

fn unowned(next: Option<usize>) -> Slot {
    Slot { place: Placement::Unowned { next, is_delayed: false }, pin: None, has_failed: false }
}

/// Executes plans until one is empty, and completes one move in each round. Returns the moves.
fn settle(members: &[Candidate<'_>], slots: &mut [Slot], moves_max: usize) -> usize {
    let is_moving = |slot: &Slot| matches!(slot.place, Placement::Moving { .. });
    let mut moved = 0;
    loop {
        let Plan { grants, moves } = assign(members, slots, moves_max);
        moved += moves.len();
        assert!(moved <= slots.len(), "the moves do not stop");
        for (shard, member) in grants {
            slots[shard].place = owned(member).place;
        }
        for (shard, next) in moves {
            slots[shard].place = Placement::Moving { next };
        }
        assert!(slots.iter().filter(|slot| is_moving(slot)).count() <= moves_max);
        let Some(slot) = slots.iter_mut().find(|slot| is_moving(slot)) else { return moved };
        if let Placement::Moving { next } = slot.place {
            slot.place = owned(next).place;
        }
    }
}

fn counts(members: usize, slots: &[Slot]) -> Vec<usize> {
    let count = |at| slots.iter().filter(|slot| slot.place == owned(at).place).count();
    (0..members).map(count).collect()
}

/// The fewest moves to any assignment within one of the exact shares, by trying all roundings.
fn fewest_moves(weights: &[usize], counts: &[usize], total: usize) -> usize {
    let sum: usize = weights.iter().sum();
    let moves = |up: usize| {
        let share = |(at, weight): (usize, &usize)| match (up >> at) & 1 {
            0 => total * weight / sum,
            _ => (total * weight).div_ceil(sum),
        };
        let shares: Vec<usize> = weights.iter().enumerate().map(share).collect();
        let surplus = counts.iter().zip(&shares).map(|(count, share)| count.saturating_sub(*share));
        (shares.iter().sum::<usize>() == total).then(|| surplus.sum::<usize>())
    };
    (0..1_usize << weights.len()).filter_map(moves).min().expect("one rounding fits")
}

proptest! {
    #[test]
    fn any_assignment_reaches_the_shares_with_the_fewest_moves_and_stays(
        fleet in prop::collection::vec((1..6_u32, any::<bool>(), 0..5_u8), 1..7),
        owners in prop::collection::vec(0..8_usize, 1..60),
        moves_max in 1..5_usize,
    ) {
        let mut members = vec![active(1)];
        for (weight, is_east, role) in fleet {
            let role = if role == 0 { Role::Draining } else { Role::Active };
            let zone = if is_east { "east" } else { "" };
            members.push(Candidate { role, zone, ..active(weight) });
        }
        let slot = |owner| if owner < members.len() { owned(owner) } else { unowned(None) };
        let mut slots: Vec<_> = owners.into_iter().map(slot).collect();
        let weight = |candidate: &Candidate<'_>| usize::from(candidate.role == Role::Active) * candidate.weight as usize;
        let weights: Vec<_> = members.iter().map(weight).collect();
        let fewest = fewest_moves(&weights, &counts(members.len(), &slots), slots.len());

        prop_assert_eq!(settle(&members, &mut slots, moves_max), fewest);
        let (counts, sum) = (counts(members.len(), &slots), weights.iter().sum::<usize>());
        prop_assert_eq!(counts.iter().sum::<usize>(), slots.len());
        for (count, weight) in counts.iter().zip(weights) {
            prop_assert!((count * sum).abs_diff(slots.len() * weight) < sum, "{:?}", counts);
        }

        // Nothing moves while any one member is in a grace.
        for (at, member) in members.iter().enumerate() {
            let (mut members, had_share) = (members.clone(), member.role == Role::Active);
            members[at] = Candidate { role: Role::Excluded, is_in_grace: true, had_share, ..*member };
            let leave = |slot: &Slot| if slot.place == owned(at).place { unowned(Some(at)) } else { *slot };
            let slots: Vec<_> = slots.iter().map(leave).collect();
            prop_assert_eq!(assign(&members, &slots, moves_max), Plan::default());
        }
    }
}

#[test]
fn the_fullest_of_50_members_has_at_most_5_percent_above_its_share_of_1024_shards() {
    let (mut members, mut slots) = (vec![active(1); 49], vec![unowned(None); 1_024]);
    assert_eq!(settle(&members, &mut slots, 8), 0);
    members.push(active(1));
    assert_eq!(settle(&members, &mut slots, 8), 20, "only the share of the new member moves");
    let fullest = counts(50, &slots).into_iter().max().unwrap();
    assert!(fullest * 50 * 100 <= 1_024 * 105, "{fullest}");
}

#[test]
fn a_shard_moves_within_its_zone_if_a_member_there_lacks_shards() {
    let members = ["a", "b", "b", "a"].map(|zone| Candidate { zone, ..active(1) });
    let plan = assign(&members, &[owned(0), owned(0), owned(1), owned(1)], 8);
    assert_eq!(plan.moves, [(0, 3), (2, 2)]);
}

#[test]
fn the_shards_of_a_draining_member_move_first() {
    let members = [active(1), active(1), Candidate { role: Role::Draining, ..active(1) }];
    let slots = [Slot { pin: Some(1), ..owned(0) }, owned(0), owned(0), owned(0), owned(2)];
    assert_eq!(assign(&members, &slots, 1).moves, [(4, 1)]);
    assert_eq!(assign(&members, &slots, 8).moves, [(4, 1), (0, 1), (1, 1)]);
}

#[test]
fn without_an_active_member_owners_stay_and_the_rest_goes_to_critical_then_draining_ones() {
    let members = [Role::Excluded, Role::Draining, Role::Critical]
        .map(|role| Candidate { role, ..active(1) });
    let slots = [owned(0), unowned(Some(0))];
    for (count, grants) in [(3, vec![(1, 2)]), (2, vec![(1, 1)]), (1, vec![])] {
        assert_eq!(assign(&members[..count], &slots, 8), Plan { grants, moves: vec![] });
    }
}
