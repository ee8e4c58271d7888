use super::*;

const HOUR: i64 = 3_600_000_000;
const SECOND: u64 = 1_000_000;
/// The true time at which the machines booted.
const BOOT: u64 = 1_790_000_000 * SECOND;

/// Simulated nodes that report once a second. The first node is the leader.
struct Cluster {
    clocks: ClusterClock,
    term: u64,
    steady: u64,
    /// For each node: the error of its wall clock, and the cluster time it has received, as an offset from the steady
    /// clock.
    nodes: Vec<(i64, Option<i64>)>,
    verdicts: Vec<ClockVerdict>,
}

impl Cluster {
    fn new(offsets: &[i64]) -> Cluster {
        let nodes: Vec<_> = offsets.iter().map(|offset| (*offset, None)).collect();
        let verdicts = vec![ClockVerdict::default(); nodes.len()];
        Cluster { clocks: ClusterClock::default(), term: 1, steady: 5 * SECOND, nodes, verdicts }
    }

    fn now(&self, node: usize) -> ClockReadings {
        let (offset, reported) = self.nodes[node];
        ClockReadings {
            steady: self.steady,
            wall: (BOOT + self.steady).saturating_add_signed(offset),
            reported,
        }
    }

    fn report(&mut self, node: usize) {
        let now = self.now(node);
        let nodes = self.nodes.len();
        let time_us = self.nodes[node].1.map_or(0, |ahead| now.steady.saturating_add_signed(ahead));
        let readings = NodeClocks { wall_us: now.wall, time_us };
        let leader = self.now(0);
        self.verdicts[node] =
            self.clocks.note(self.term, nodes, NodeId(node as u64 + 1), Some(readings), leader);
        let reported = self.clocks.answer(self.verdicts[node], leader, leader.steady).time_us;
        if reported > 0 {
            self.nodes[node].1 = Some(now.ahead(reported));
        }
    }

    /// Advances time by `seconds`, with a report from each of the given nodes every second.
    fn pass(&mut self, seconds: u64, reporting: &[usize]) {
        for _ in 0..seconds {
            self.steady += SECOND;
            for node in reporting.iter() {
                self.report(*node);
            }
        }
    }

    /// The error of the cluster time.
    fn off(&self) -> i64 {
        self.clocks.time.unwrap() - BOOT.cast_signed()
    }
}

#[test]
fn the_time_is_that_of_most_and_the_odd_one_hears_how_far_it_is_off() {
    for odd in [HOUR, -HOUR] {
        for place in 0..3 {
            let mut offsets = [0; 3];
            offsets[place] = odd;
            let mut cluster = Cluster::new(&offsets);
            cluster.pass(4, &[0, 1, 2]);
            assert_eq!(cluster.off(), 0);
            for (node, verdict) in cluster.verdicts.iter().enumerate() {
                let offset_ms = Some(offsets[node] / 1000);
                assert_eq!(*verdict, ClockVerdict { offset_ms, wrong: node == place });
            }
        }
    }
}

#[test]
fn cluster_time_starts_only_when_a_majority_of_clocks_agree() {
    let mut cluster = Cluster::new(&[-HOUR, 0, 0]);
    cluster.pass(1, &[0]);
    assert_eq!(cluster.clocks.time, None, "one of three");
    cluster.pass(1, &[0, 1]);
    assert_eq!(cluster.clocks.time, None, "two that differ");
    cluster.report(2);
    assert_eq!(cluster.off(), 0);
}

#[test]
fn the_time_has_a_lead_once_most_clocks_are_set_back() {
    for nodes in [&[0, 1][..], &[0, 1, 2]] {
        let mut cluster = Cluster::new(&vec![HOUR; nodes.len()]);
        cluster.pass(3, nodes);
        cluster.nodes[0].0 = 0;
        cluster.pass(3, nodes);
        assert_eq!(cluster.clocks.lead, Some(0), "one clock decides nothing");
        cluster.nodes[1].0 = 0;
        cluster.pass(3, nodes);
        assert!(cluster.off() > HOUR / 2);
        assert_eq!(cluster.clocks.lead, Some(cluster.off().cast_unsigned()));
    }
}

#[test]
fn with_two_nodes_both_are_off_and_neither_is_wrong() {
    let mut cluster = Cluster::new(&[0, HOUR]);
    cluster.pass(5, &[0, 1]);
    let offsets = cluster.verdicts.iter().map(|verdict| (verdict.offset_ms, verdict.wrong));
    assert_eq!(offsets.collect::<Vec<_>>(), [(Some(-3_600_000), false), (Some(3_600_000), false)]);
    assert_eq!(cluster.off(), 0, "the earlier: nothing expires before its time");
}

#[test]
fn clocks_that_are_set_draw_the_time_slowly_and_a_new_leader_goes_on_with_it() {
    let mut cluster = Cluster::new(&[HOUR; 3]);
    cluster.pass(2, &[0, 1, 2]);
    assert_eq!(cluster.off(), HOUR);
    cluster.nodes.iter_mut().for_each(|node| node.0 = 0);
    cluster.pass(100, &[0, 1, 2]);
    // Slewed by 1 % of the time since a majority reported the corrected clocks.
    assert_eq!(cluster.off(), HOUR - 990_000);
    assert_eq!(cluster.verdicts[1], ClockVerdict { offset_ms: Some(0), wrong: false }, "they agree");
    cluster.term = 2;
    // The new leader was down, so it learns the cluster time only from the other nodes.
    cluster.nodes[0].1 = None;
    cluster.pass(1, &[1, 0, 2]);
    assert!((cluster.off() - HOUR).abs() < 1_100_000);
    cluster.pass(400_000, &[0, 1, 2]);
    // Converged, except for the slew since the nodes last received the time.
    assert!(cluster.off().abs() <= 10_000, "{}", cluster.off());
}

#[test]
fn a_report_that_was_long_on_its_way_says_nothing_of_the_nodes_clock() {
    let mut cluster = Cluster::new(&[0; 3]);
    cluster.pass(3, &[0, 1, 2]);
    let late = cluster.now(2);
    let readings = NodeClocks { wall_us: late.wall, time_us: late.wall };
    cluster.steady += 2 * SECOND;
    let verdict = cluster.clocks.note(1, 3, NodeId(3), Some(readings), cluster.now(0));
    assert_eq!(verdict, ClockVerdict::default());
    assert_eq!(cluster.off(), 0);
}

#[test]
fn nodes_that_report_no_clock_count_for_the_quorum_but_not_for_the_time() {
    let mut cluster = Cluster::new(&[0, 0, 0]);
    let now = cluster.now(0);
    for node in [2, 3] {
        assert_eq!(cluster.clocks.note(1, 3, NodeId(node), None, now), ClockVerdict::default());
        assert_eq!(cluster.clocks.time, None);
    }
    cluster.pass(2, &[0]);
    assert_eq!(cluster.off(), 0);
    assert_eq!(cluster.verdicts[0], ClockVerdict { offset_ms: Some(0), wrong: false });
}
