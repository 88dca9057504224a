//! Chooses the leader, or first primary, of each partition. Requests try the leader first, so each node should lead an
//! equal fraction of its partitions. Changing a leader moves no data.

#![allow(clippy::indexing_slicing, reason = "all indices are nodes or partitions of the table being planned")]

use super::LayoutError;
use super::order::RingOrder;
use std::collections::VecDeque;

/// A partial assignment of leaders.
struct Leaders<'a> {
    rows: &'a [Vec<usize>],
    order: &'a RingOrder,
    of: Vec<Option<usize>>,
    led: Vec<usize>,
    min_led: Vec<usize>,
    max_led: Vec<usize>,
    /// At index `a * nodes + b`: the number of partitions led by `a` of which `b` is also a primary.
    passable: Vec<u32>,
}

/// Sorts each row: the leader first, then the others in ring order. `before` contains the previous leaders.
pub(super) fn arrange(
    rows: &[Vec<usize>],
    load: &[usize],
    before: &[Option<usize>],
    order: &RingOrder,
) -> Result<Vec<Vec<usize>>, LayoutError> {
    let copies = rows.first().map_or(1, Vec::len).max(1);
    let mut leaders = Leaders {
        rows,
        order,
        of: vec![None; rows.len()],
        led: vec![0; load.len()],
        min_led: load.iter().map(|count| count / copies).collect(),
        max_led: load.iter().map(|count| count.div_ceil(copies)).collect(),
        passable: vec![0; load.len() * load.len()],
    };
    leaders.keep(before);
    leaders.choose();
    leaders.even_out()?;
    Ok(leaders.ordered())
}

impl Leaders<'_> {
    /// Keeps each previous leader that is still a primary, up to its share.
    fn keep(&mut self, before: &[Option<usize>]) {
        for (partition, leader) in before.iter().enumerate() {
            let still = leader.filter(|leader| self.rows[partition].contains(leader));
            if let Some(leader) = still.filter(|&leader| self.led[leader] < self.max_led[leader]) {
                self.lead(partition, leader);
            }
        }
    }

    /// Gives each remaining row to the primary that is furthest below its share. Ring order breaks ties.
    fn choose(&mut self) {
        for partition in 0..self.rows.len() {
            if self.of[partition].is_some() {
                continue;
            }
            let row = self.rows[partition].iter().copied();
            let preference =
                |&node: &usize| (self.led[node] as i64 - self.max_led[node] as i64, self.order.rank(partition, node));
            if let Some(leader) = row.min_by_key(preference) {
                self.lead(partition, leader);
            }
        }
    }

    /// Reassigns leaders until each node leads its share, rounded up or down.
    fn even_out(&mut self) -> Result<(), LayoutError> {
        while self.led.iter().zip(&self.max_led).any(|(led, max_led)| led > max_led) {
            self.pass_along(
                |leaders, node| leaders.led[node] > leaders.max_led[node],
                |leaders, node| leaders.led[node] < leaders.max_led[node],
            )?;
        }
        while self.led.iter().zip(&self.min_led).any(|(led, min_led)| led < min_led) {
            self.pass_along(
                |leaders, node| leaders.led[node] > leaders.min_led[node],
                |leaders, node| leaders.led[node] < leaders.min_led[node],
            )?;
        }
        Ok(())
    }

    /// Shifts one leadership along the shortest path from a node that `gives` to a node that `takes`.
    fn pass_along(
        &mut self,
        gives: impl Fn(&Self, usize) -> bool,
        takes: impl Fn(&Self, usize) -> bool,
    ) -> Result<(), LayoutError> {
        let nodes = self.led.len();
        let mut before: Vec<Option<usize>> = vec![None; nodes];
        let mut queue: VecDeque<usize> = (0..nodes).filter(|&node| gives(self, node)).collect();
        let mut seen: Vec<bool> = (0..nodes).map(|node| gives(self, node)).collect();
        while let Some(node) = queue.pop_front() {
            if takes(self, node) {
                self.shift_leaders(&before, node);
                return Ok(());
            }
            for next in 0..nodes {
                if !seen[next] && self.passable[node * nodes + next] > 0 {
                    seen[next] = true;
                    before[next] = Some(node);
                    queue.push_back(next);
                }
            }
        }
        Err(LayoutError::Stuck)
    }

    /// Makes each node on the path to `end` take over one partition from its predecessor.
    fn shift_leaders(&mut self, before: &[Option<usize>], mut end: usize) {
        while let Some(donor) = before[end] {
            let preference = |&partition: &usize| (self.order.rank(partition, end), partition);
            let led = (0..self.rows.len()).filter(|&partition| self.of[partition] == Some(donor));
            if let Some(partition) = led.filter(|&partition| self.rows[partition].contains(&end)).min_by_key(preference)
            {
                self.count(partition, donor, u32::saturating_sub);
                self.led[donor] -= 1;
                self.lead(partition, end);
            }
            end = donor;
        }
    }

    fn lead(&mut self, partition: usize, leader: usize) {
        self.of[partition] = Some(leader);
        self.led[leader] += 1;
        self.count(partition, leader, u32::saturating_add);
    }

    fn count(&mut self, partition: usize, leader: usize, change: fn(u32, u32) -> u32) {
        for &other in self.rows[partition].iter().filter(|&&other| other != leader) {
            let passable = &mut self.passable[leader * self.led.len() + other];
            *passable = change(*passable, 1);
        }
    }

    fn ordered(self) -> Vec<Vec<usize>> {
        let leading = |partition: usize, node: usize| self.of[partition] == Some(node);
        let sort_key = |partition: usize, node: usize| (!leading(partition, node), self.order.rank(partition, node));
        let mut rows = self.rows.to_vec();
        for (partition, row) in rows.iter_mut().enumerate() {
            row.sort_by_key(|&node| sort_key(partition, node));
        }
        rows
    }
}
