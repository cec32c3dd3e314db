//! Tests recovery from each kind of failure with each kind of credential.

use crate::lab::Lab;

/// Injects each kind of failure in turn, and checks that the instances recover.
///
/// The two instances share an anti-affinity group, and there is only one target host. They fail Nova's late policy
/// check unless they are evacuated one at a time.
fn recovers_from_each_failure(credential: &str) {
    let lab = Lab::up(&["--credential", credential]);
    lab.set_service("node-3", "disabled");
    lab.boot([
        "boot:node-1:port,boot-volume,anti-affinity",
        "data:node-1:port,data-volume,anti-affinity",
    ]);
    for (fault, node) in [
        ("power-loss", "node-1"),
        ("storage-cut", "node-2"),
        ("freeze", "node-1"),
    ] {
        lab.wait_until_protected(node);
        lab.run(&["fault", fault, node]);
        let incident = lab.wait_for_state("evacuated");
        let timeline = lab.query("incidents 1")["timeline"].to_string();
        assert_eq!(
            timeline.matches("\"evacuating boot").count(),
            1,
            "{timeline}"
        );
        assert_eq!(
            timeline.matches("\"evacuating data").count(),
            1,
            "{timeline}"
        );
        assert_eq!(incident["host"], node);
        lab.run(&["wait", "boot", "data"]);
        lab.recover();
        // Each round expects to have the first incident.
        lab.run(&["reset-product"]);
    }
    lab.verify(&["boot", "data"]);
}

#[test]
fn recovery_works_with_the_default_credential() {
    recovers_from_each_failure("restricted");
}

#[test]
fn recovery_works_with_the_access_rules_of_0_7() {
    recovers_from_each_failure("restricted-0.7");
}

#[test]
fn recovery_works_with_the_admin_role() {
    recovers_from_each_failure("admin");
}

#[test]
fn recovery_works_with_the_evacuator_role() {
    recovers_from_each_failure("evacuator");
}
