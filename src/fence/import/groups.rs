//! Gives each host of an Ansible inventory the variables of its groups, with Ansible's precedence.
//!
//! Pure: no I/O and no clock.

use std::collections::{BTreeMap, BTreeSet};

use super::driver_info::Variables;
use crate::problem::Problem;
use crate::yaml::Node;

/// The group that contains every host and group.
const ALL: &str = "all";

#[derive(Default)]
pub(super) struct Group<'a> {
    pub(super) variables: Variables<'a>,
    pub(super) children: BTreeSet<&'a str>,
    /// The value of `ansible_group_priority`.
    pub(super) priority: Option<i64>,
}

/// The priority of a group without `ansible_group_priority`.
const DEFAULT_PRIORITY: i64 = 1;

/// Decides which of two groups gives a variable its value. The greater one wins, and the fields are compared in order.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Precedence<'a> {
    /// The length of the longest chain of parents from [`ALL`] to the group.
    depth: usize,
    priority: i64,
    name: &'a str,
}

/// Variables, each from the group with the highest precedence.
type Inherited<'a> = BTreeMap<&'a str, (Precedence<'a>, &'a Node)>;

/// The variables of each group, including those of its ancestors.
pub(super) struct Groups<'a>(BTreeMap<&'a str, Inherited<'a>>);

impl<'a> Groups<'a> {
    /// Computes the variables of every group. It visits each group once, after all of its parents. `groups` has an
    /// entry for every child.
    pub(super) fn resolve(mut groups: BTreeMap<&'a str, Group<'a>>) -> Result<Self, Problem> {
        let others: Vec<&str> = groups.keys().copied().filter(|name| *name != ALL).collect();
        groups.entry(ALL).or_default().children.extend(others);

        let mut unvisited_parents: BTreeMap<&str, usize> = BTreeMap::new();
        for child in groups.values().flat_map(|group| &group.children) {
            *unvisited_parents.entry(child).or_default() += 1;
        }
        let mut resolved: BTreeMap<&str, Inherited<'a>> = BTreeMap::new();
        let mut depths: BTreeMap<&str, usize> = BTreeMap::new();
        // The groups whose parents have all been visited.
        let mut ready = Vec::new();
        if !unvisited_parents.contains_key(ALL) {
            ready.push(ALL);
        }
        while let Some(name) = ready.pop() {
            let group = groups.remove(name).unwrap_or_default();
            let depth = depths.get(name).copied().unwrap_or_default();
            let precedence = Precedence {
                depth,
                priority: group.priority.unwrap_or(DEFAULT_PRIORITY),
                name,
            };

            // The group's own variables override those that it has inherited.
            let mut inherited = resolved.remove(name).unwrap_or_default();
            for (key, node) in group.variables {
                inherited.insert(key, (precedence, node));
            }

            // Pass the result on to the children.
            for child in group.children {
                merge(resolved.entry(child).or_default(), &inherited);
                let deepest = depths.entry(child).or_default();
                *deepest = (depth + 1).max(*deepest);
                let waiting = unvisited_parents.entry(child).or_default();
                *waiting = waiting.saturating_sub(1);
                if *waiting == 0 {
                    ready.push(child);
                }
            }
            resolved.insert(name, inherited);
        }
        // A group in a cycle never becomes ready, and so remains.
        if groups.is_empty() {
            Ok(Groups(resolved))
        } else {
            Err(Problem::of_file(
                "a group of the inventory is among its own children",
            ))
        }
    }

    /// The variables that a member of these groups inherits.
    pub(super) fn variables(&self, names: &[&str]) -> Variables<'a> {
        let mut inherited = Inherited::new();
        for group in names
            .iter()
            .chain(&[ALL])
            .filter_map(|name| self.0.get(*name))
        {
            merge(&mut inherited, group);
        }
        inherited
            .into_iter()
            .map(|(key, (_, node))| (key, node))
            .collect()
    }
}

/// Copies the variables of `from` that `into` lacks, or has only with a lower precedence.
fn merge<'a>(into: &mut Inherited<'a>, from: &Inherited<'a>) {
    for (key, &(precedence, node)) in from {
        let wins = into
            .get(key)
            .is_none_or(|(current, _)| precedence > *current);
        if wins {
            into.insert(key, (precedence, node));
        }
    }
}
