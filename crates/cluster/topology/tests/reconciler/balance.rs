//! Tests that data and load end up evenly distributed across nodes.

use aryavarth_testkit::{quick_or_full, sample};
use aryavarth_topology::{
    BalanceMetric, Measurement, NodeId, NodeState, ReconcileStep, ShardId, TopologyChange, Usage,
    UsageHistory, Zone,
};
use proptest::prelude::*;

use crate::world::{ClusterModel, StepDelivery};

const NO_ZONE: u8 = 9;

/// Returns the busiest node's data size or load, divided by the mean over all nodes.
fn imbalance(
    world: &ClusterModel,
    quantity: BalanceMetric,
    amount: impl Fn(ShardId) -> u64,
) -> f64 {
    let topology = world.topology();
    let has = |node, shard| match quantity {
        BalanceMetric::Bytes => topology.replicas(shard).unwrap().voters.contains(&node),
        BalanceMetric::Load => world.leader(shard) == Some(node),
    };
    let sum = |node| topology.shards().shards().filter(|it| has(node, *it)).map(&amount).sum();
    let sums: Vec<u64> = topology.nodes_in_state(NodeState::Active).into_iter().map(sum).collect();
    (sums.iter().max().unwrap() * sums.len() as u64) as f64 / sums.iter().sum::<u64>() as f64
}

fn assert_even(world: &mut ClusterModel, quantities: &[BalanceMetric]) {
    world.converge();
    let map = world.topology().shards();
    let nodes = world.topology().nodes().len();
    for &quantity in quantities {
        let ratio = imbalance(world, quantity, |shard| map.slot_range_count(shard).into());
        assert!(ratio <= 1.2, "{quantity:?} on {nodes} nodes: {ratio}, shards {map:?}");
    }
}

fn grown(zones: &[u8]) -> ClusterModel {
    let mut world = ClusterModel::with_auto_split(1024, 3);
    zones.iter().for_each(|zone| world.join(*zone));
    world.converge();
    world
}

#[test]
fn three_to_twelve_hosts_have_even_shares_as_they_come_and_go() {
    // Also test a maximum of 64 slot ranges, which older clusters use.
    for (ranges, factor) in sample([(1024, 3), (1024, 1), (64, 3)], 3) {
        let mut world = ClusterModel::with_auto_split(ranges, factor);
        world.join(NO_ZONE);
        world.converge();
        for _ in 3..=12 {
            world.join(NO_ZONE);
            assert_even(&mut world, &BalanceMetric::ALL);
        }
        for which in 3..12 {
            world.set_node_state(which, NodeState::Draining);
            assert_even(&mut world, &BalanceMetric::ALL);
        }
    }
}

#[test]
fn hosts_in_three_zones_have_even_shares() {
    let mut world = grown(&[1]);
    world.apply_change(&TopologyChange::SetZone { node: NodeId(1), zone: Zone::new("a").ok() });
    for hosts in 3..=12 {
        world.join((hosts - 1) % 3);
        // Data is balanced only when the zones have equally many hosts, because each zone holds a
        // full copy.
        assert_even(
            &mut world,
            if hosts % 3 == 0 { &BalanceMetric::ALL } else { &[BalanceMetric::Load] },
        );
    }
}

#[test]
fn each_shard_stays_in_three_zones_while_many_hosts_come_or_go() {
    let mut world = grown(&[1, 2]);
    world.apply_change(&TopologyChange::SetZone { node: NodeId(1), zone: Zone::new("a").ok() });
    let converge = |world: &mut ClusterModel| {
        for step in world.converge() {
            if let ReconcileStep::ChangeVoters { voters, .. } = &step {
                assert!((0..3).all(|zone| voters.iter().any(|it| it.0 % 3 == zone)), "{step:?}");
            }
        }
    };
    (3..12).for_each(|host| world.join(host % 3));
    converge(&mut world);
    (0..6).for_each(|which| world.set_node_state(which, NodeState::Draining));
    converge(&mut world);
}

#[test]
fn a_new_host_gets_its_share_with_few_other_copies() {
    let mut world = grown(&[NO_ZONE; 2]);
    for hosts in 4..=12 {
        world.join(NO_ZONE);
        let steps = world.converge();
        let map = world.topology().shards();
        let copied = steps.iter().map(|step| match step {
            ReconcileStep::AddLearner { shard, .. } => map.slot_range_count(*shard),
            _ => 0,
        });
        let copied = copied.sum::<u16>();
        let share = 3 * 1024 / hosts;
        assert!(copied <= share + share / 4, "{hosts} hosts: {copied} ranges for {share}");
    }
}

#[test]
fn replicas_follow_the_bytes_and_leaders_the_load() {
    for quantity in BalanceMetric::ALL {
        let mut world = grown(&[NO_ZONE; 5]);
        let map = world.topology().shards();
        let heavy: Vec<_> =
            map.shards().filter(|it| world.leader(*it) == Some(NodeId(1))).collect();
        let amount = |shard| if heavy.contains(&shard) { 4 << 30 } else { 1 << 30 };
        assert!(imbalance(&world, quantity, amount) > 1.3);
        let usage = |shard| {
            let measure = Some(Measurement { total: amount(shard), ..Measurement::default() });
            (shard, Usage { width: map.slot_range_count(shard), bytes: measure, load: measure })
        };
        let mut history = UsageHistory::default();
        (0..UsageHistory::SAMPLES).for_each(|_| history.add(map.shards().map(usage).collect()));
        world.apply_change(&history.plan_weight_update(world.topology(), quantity).unwrap());
        world.converge();
        let ratio = imbalance(&world, quantity, amount);
        assert!(ratio <= 1.2, "{quantity:?}: {ratio}, {heavy:?} of {:?}", world.topology());
        assert_eq!(history.plan_weight_update(world.topology(), quantity), None);
    }
}

#[test]
fn the_preferred_zone_leads_while_it_can() {
    // There are more zones than replicas. Nodes 2 and 3 are in zone a.
    let mut world = grown(&[0, 0, 1, 1, 2, 2, NO_ZONE]);
    world.apply_change(&TopologyChange::set_leader_zone(Zone::new("a").ok().as_ref()));
    let led = |world: &mut ClusterModel| {
        world.converge();
        let shards = world.topology().shards().shards();
        [2, 3].map(|id| shards.clone().filter(|it| world.leader(*it) == Some(NodeId(id))).count())
    };
    assert_eq!((led(&mut world), world.topology().shards().count()), ([12, 12], 24));
    world.pause(1);
    assert_eq!(led(&mut world), [0, 12]);
    world.resume_all();
    assert_eq!(led(&mut world), [12, 12]);
    let voters = &world.topology().replicas(ShardId(1)).unwrap().voters;
    let leader = voters.last().copied();
    world.apply_change(&TopologyChange::PinLeader { shard: ShardId(1), leader });
    assert_eq!(led(&mut world).iter().sum::<usize>(), 23, "a pin counts more");
    world.apply_change(&TopologyChange::set_leader_zone(None));
    assert_even(&mut world, &BalanceMetric::ALL);
}

/// Simulates large shards that cannot move, for example because of pending splits. Each move must
/// then improve the balance on its own, or it could be undone and redone forever.
#[test]
fn each_move_improves_the_balance_while_the_larger_shards_cannot_move() {
    for small in [6, 10, 14, 18] {
        let mut world = ClusterModel::new(24, 3);
        let weight = |shard: u16| shard % 2 * 100 + if shard <= small { 200 } else { 500 };
        let weigh = |shard| format!("{shard}:{}", weight(shard));
        let value = Some((1..=24).map(weigh).collect::<Vec<_>>().join(" "));
        world.apply_change(&TopologyChange::SetSetting {
            name: BalanceMetric::Bytes.setting_name().to_owned(),
            value,
        });
        (0..6).for_each(|_| world.join(NO_ZONE));
        world.converge();
        (0..5).for_each(|_| world.join(NO_ZONE));
        world.unreported = (small + 1..=24).map(ShardId).collect();
        let mut topology = world.topology().clone();
        for step in world.converge() {
            let ReconcileStep::Log(change) = step else { continue };
            let share = |node| -> u16 {
                let held =
                    topology.groups().skip(1).filter(|(_, it)| it.target_voters().contains(node));
                held.map(|(shard, _)| weight(shard.0)).sum()
            };
            if let TopologyChange::BeginMove { shard, step } = &change
                && let Some((new, old)) = step.add.first().zip(step.remove.first())
            {
                assert!(share(new) + weight(shard.0) < share(old), "{small}: {change:?}");
            }
            topology.apply(&change).unwrap();
        }
        world.unreported.clear();
        world.converge();
        world.assert_converged();
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(quick_or_full(2, 16)))]

    #[test]
    fn shares_are_even_however_fast_hosts_join(
        pauses in proptest::collection::vec(prop_oneof![0..10, 0..200], 2..12),
        elections in proptest::collection::vec(any::<(u8, u8)>(), 0..60),
    ) {
        let mut world = ClusterModel::with_auto_split(1024, 3);
        for steps in pauses {
            world.join(NO_ZONE);
            for _ in 0..steps {
                if world.step(StepDelivery::Done).is_none() {
                    world.tick();
                }
            }
        }
        assert_even(&mut world, &BalanceMetric::ALL);
        elections.into_iter().for_each(|(group, node)| world.elect_leader(group, node));
        assert_even(&mut world, &BalanceMetric::ALL);
    }

    #[test]
    fn moves_end_with_any_weights(
        zones in proptest::collection::vec(0..4_u8, 3..8),
        roots in proptest::collection::vec(1..60_u32, 16),
    ) {
        let mut world = ClusterModel::new(16, 3);
        let pairs = (1..).zip(roots).map(|(shard, root)| format!("{shard}:{}", root.pow(3)));
        let value = Some(pairs.collect::<Vec<_>>().join(" "));
        for name in BalanceMetric::ALL.map(|it| it.setting_name().to_owned()) {
            world.apply_change(&TopologyChange::SetSetting { name, value: value.clone() });
        }
        zones.into_iter().for_each(|zone| world.join(zone));
        world.converge();
        world.assert_converged();
    }
}
