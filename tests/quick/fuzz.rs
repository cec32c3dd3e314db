//! Runs the targets of `fuzz/` without coverage guidance, on the stored corpus (which includes past findings) and on
//! random mutations of it. This keeps the corpus valid and checks the targets' invariants on every change.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use crate::targets::{TARGETS, Target};
use proptest::prelude::*;
use proptest::test_runner::{Config, TestRunner};

/// Mutated inputs per target. All targets together take a second or two in a debug build.
const CASES: u32 = 200;

fn corpus_directory(target: &Target) -> PathBuf {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    root.join("tests/fixtures/fuzz").join(target.name)
}

/// Returns a target's corpus, sorted by file name.
fn corpus(target: &Target) -> Vec<(String, Vec<u8>)> {
    let entries = fs::read_dir(corpus_directory(target)).unwrap();
    let mut paths: Vec<PathBuf> = entries.map(|entry| entry.unwrap().path()).collect();
    paths.sort();
    let read = |path: &PathBuf| {
        let name = path.file_name().unwrap().to_string_lossy().into_owned();
        (name, fs::read(path).unwrap())
    };
    paths.iter().map(read).collect()
}

#[test]
fn every_corpus_input_passes_its_fuzz_target() {
    for target in TARGETS {
        let inputs = corpus(target);
        assert!(inputs.len() > 5, "{} has few inputs", target.name);
        for (name, bytes) in inputs {
            let outcome = std::panic::catch_unwind(|| (target.run)(&bytes));
            assert!(outcome.is_ok(), "{}: {name}", target.name);
        }
    }
}

#[test]
fn corpus_is_small_and_has_no_unknown_targets() {
    let sizes = TARGETS
        .iter()
        .flat_map(corpus)
        .map(|(_, bytes)| bytes.len());
    let bytes: usize = sizes.sum();
    assert!(bytes < 200_000, "{bytes} bytes");
    let names: BTreeSet<&str> = TARGETS.iter().map(|target| target.name).collect();
    let root = corpus_directory(&TARGETS[0]);
    for entry in fs::read_dir(root.parent().unwrap()).unwrap() {
        let name = entry.unwrap().file_name();
        assert!(
            names.contains(name.to_str().unwrap()),
            "{name:?} belongs to no target"
        );
    }
}

/// One mutation of an input.
#[derive(Debug, Clone)]
enum Mutation {
    Replace(prop::sample::Index, u8),
    Insert(prop::sample::Index, Vec<u8>),
    Remove(prop::sample::Index, usize),
    /// Inserts a slice of another input.
    Splice(
        prop::sample::Index,
        prop::sample::Index,
        prop::sample::Index,
        usize,
    ),
}

fn any_mutation() -> impl Strategy<Value = Mutation> {
    use prop::sample::Index;
    prop_oneof![
        (any::<Index>(), any::<u8>()).prop_map(|(at, byte)| Mutation::Replace(at, byte)),
        (any::<Index>(), prop::collection::vec(any::<u8>(), 1..9))
            .prop_map(|(at, bytes)| Mutation::Insert(at, bytes)),
        (any::<Index>(), 1..40usize).prop_map(|(at, count)| Mutation::Remove(at, count)),
        (any::<Index>(), any::<Index>(), any::<Index>(), 1..200usize)
            .prop_map(|(at, other, from, count)| Mutation::Splice(at, other, from, count)),
    ]
}

fn mutated(bytes: &[u8], mutation: &Mutation, all: &[Vec<u8>]) -> Vec<u8> {
    let mut bytes = bytes.to_vec();
    let (at, removed, put) = match mutation {
        Mutation::Replace(at, byte) => (at, 1, vec![*byte]),
        Mutation::Insert(at, put) => (at, 0, put.clone()),
        Mutation::Remove(at, count) => (at, *count, Vec::new()),
        Mutation::Splice(at, other, from, count) => {
            let other = other.get(all);
            let from = from.index(other.len() + 1);
            let until = (from + count).min(other.len());
            (at, 0, other[from..until].to_vec())
        }
    };
    let at = at.index(bytes.len() + 1);
    let until = (at + removed).min(bytes.len());
    bytes.splice(at..until, put);
    bytes
}

/// Runs a target on mutated corpus inputs and on random bytes.
fn check_mutated(name: &str) {
    let target = TARGETS.iter().find(|target| target.name == name).unwrap();
    let inputs: Vec<Vec<u8>> = corpus(target).into_iter().map(|(_, bytes)| bytes).collect();
    let near = (
        any::<prop::sample::Index>(),
        prop::collection::vec(any_mutation(), 1..4),
    );
    let near = near.prop_map(|(which, mutations)| {
        let original = which.get(&inputs).clone();
        let mutations = mutations.iter();
        mutations.fold(original, |bytes, mutation| {
            mutated(&bytes, mutation, &inputs)
        })
    });
    let strategy = prop_oneof![4 => near, 1 => prop::collection::vec(any::<u8>(), 0..200)];
    let mut runner = TestRunner::new(Config {
        cases: CASES,
        failure_persistence: None,
        ..Config::default()
    });
    let outcome = runner.run(&strategy, |bytes| {
        (target.run)(&bytes);
        Ok(())
    });
    outcome.unwrap_or_else(|error| panic!("{name}: {error}"));
}

#[test]
fn mutated_datagrams_are_handled() {
    check_mutated("datagram");
}

#[test]
fn mutated_frames_are_handled() {
    check_mutated("frame");
}

#[test]
fn mutated_clouds_files_are_handled() {
    check_mutated("clouds");
}

#[test]
fn mutated_lists_of_bmcs_are_handled() {
    check_mutated("devices");
}

#[test]
fn mutated_amqp_bodies_are_handled() {
    check_mutated("amqp_body");
}

#[test]
fn mutated_messages_are_handled() {
    check_mutated("message");
}

#[test]
fn mutated_configuration_files_are_handled() {
    check_mutated("ini");
}

#[test]
fn mutated_ceph_configurations_are_handled() {
    check_mutated("ceph_conf");
}

#[test]
fn mutated_pipeline_files_are_handled() {
    check_mutated("yaml");
}

#[test]
fn mutated_domain_xml_is_handled() {
    check_mutated("nova_xml");
}

#[test]
fn mutated_hosts_files_are_handled() {
    check_mutated("hosts_file");
}

#[test]
fn mutated_replies_are_handled() {
    check_mutated("replies");
}

#[test]
fn mutated_service_replies_are_handled() {
    check_mutated("service_replies");
}

#[test]
fn mutated_spool_files_are_handled() {
    check_mutated("spool");
}

#[test]
fn mutated_times_queries_and_keys_are_handled() {
    check_mutated("typed");
}
