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

/// Variables by name. Each has the precedence of the group that gave it, and its value.
type Inherited<'a> = BTreeMap<&'a str, (Precedence<'a>, &'a Node)>;

/// What a group that is not yet visited has received from its parents so far.
#[derive(Default)]
struct PendingGroup<'a> {
    variables: Inherited<'a>,
    depth: usize,
    unvisited_parents: usize,
}

impl<'a> PendingGroup<'a> {
    fn inherit_from_parent(&mut self, parent_variables: &Inherited<'a>, parent_depth: usize) {
        merge(&mut self.variables, parent_variables);
        self.depth = self.depth.max(parent_depth + 1);
        self.unvisited_parents = self.unvisited_parents.saturating_sub(1);
    }
}

/// The variables of each group, including those of its ancestors.
pub(super) struct Groups<'a>(BTreeMap<&'a str, Inherited<'a>>);

impl<'a> Groups<'a> {
    /// Computes the variables of every group. It visits each group once, after all of its parents. `groups` has an
    /// entry for every child.
    pub(super) fn resolve(mut groups: BTreeMap<&'a str, Group<'a>>) -> Result<Self, Problem> {
        let others: Vec<&str> = groups.keys().copied().filter(|name| *name != ALL).collect();
        groups.entry(ALL).or_default().children.extend(others);

        let mut pending: BTreeMap<&'a str, PendingGroup<'a>> = BTreeMap::new();
        for &child in groups.values().flat_map(|group| &group.children) {
            pending.entry(child).or_default().unvisited_parents += 1;
        }
        // The groups whose parents have all been visited. `all` has a parent only if it is part of a cycle.
        let mut ready = Vec::new();
        if !pending.contains_key(ALL) {
            ready.push(ALL);
        }

        let mut resolved = BTreeMap::new();
        while let Some(name) = ready.pop() {
            let group = groups.remove(name).unwrap_or_default();
            let from_parents = pending.remove(name).unwrap_or_default();
            let precedence = Precedence {
                depth: from_parents.depth,
                priority: group.priority.unwrap_or(DEFAULT_PRIORITY),
                name,
            };

            // The group's own variables override those that it has inherited.
            let mut variables = from_parents.variables;
            for (key, node) in group.variables {
                variables.insert(key, (precedence, node));
            }

            for child_name in group.children {
                let child = pending.entry(child_name).or_default();
                child.inherit_from_parent(&variables, precedence.depth);
                if child.unvisited_parents == 0 {
                    ready.push(child_name);
                }
            }
            resolved.insert(name, variables);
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
        // Every host is also a member of `all`.
        for name in names.iter().copied().chain([ALL]) {
            if let Some(group_variables) = self.0.get(name) {
                merge(&mut inherited, group_variables);
            }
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
