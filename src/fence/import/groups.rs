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

/// Of two groups, the deeper one wins, then the one with the higher priority, then the one whose name sorts last.
type Precedence<'a> = (usize, i64, &'a str);

/// Variables, each from the group with the highest precedence.
type Inherited<'a> = BTreeMap<&'a str, (Precedence<'a>, &'a Node)>;

/// The variables of each group, including those of its ancestors.
pub(super) struct Groups<'a>(BTreeMap<&'a str, Inherited<'a>>);

impl<'a> Groups<'a> {
    /// Visits each group once, after all of its parents. `groups` has an entry for every child.
    pub(super) fn resolve(mut groups: BTreeMap<&'a str, Group<'a>>) -> Result<Self, Problem> {
        let others: Vec<&str> = groups.keys().copied().filter(|name| *name != ALL).collect();
        groups.entry(ALL).or_default().children.extend(others);
        // The number of each group's parents that have not been visited yet.
        let mut parents: BTreeMap<&str, usize> = BTreeMap::new();
        for child in groups.values().flat_map(|group| &group.children) {
            *parents.entry(child).or_default() += 1;
        }
        let mut resolved: BTreeMap<&str, Inherited<'a>> = BTreeMap::new();
        let mut depths: BTreeMap<&str, usize> = BTreeMap::new();
        let mut ready = Vec::new();
        if !parents.contains_key(ALL) {
            ready.push(ALL);
        }
        while let Some(name) = ready.pop() {
            let group = groups.remove(name).unwrap_or_default();
            let depth = depths.get(name).copied().unwrap_or_default();
            let precedence = (depth, group.priority.unwrap_or(1), name);
            let mut inherited = resolved.remove(name).unwrap_or_default();
            for (key, node) in group.variables {
                inherited.insert(key, (precedence, node));
            }
            for child in group.children {
                merge(resolved.entry(child).or_default(), &inherited);
                let deepest = depths.entry(child).or_default();
                *deepest = (depth + 1).max(*deepest);
                let waiting = parents.entry(child).or_default();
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
