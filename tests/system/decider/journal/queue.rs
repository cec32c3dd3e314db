//! Tests the operator command queue.

use super::*;
use crate::support::store::on_each_engine;

on_each_engine! {
    async fn a_command_is_answered_once(scratch: Scratch) {
        let (leader, operator) = (leader(&scratch.url).await, journal(&scratch.url));
        let (ticket, command) = submit(&operator, &leader, "it's '🔥'; --").await;
        assert_eq!(command.by, "ann@ctl-1");
        assert_eq!(operator.response(ticket).await.unwrap(), None);

        leader.commit(1, &carried_out(&command)).await.unwrap();
        let done = Some(Response::Done("done".to_owned()));
        assert_eq!(operator.response(ticket).await.unwrap(), done);
        assert_eq!(leader.pending_commands().await.unwrap(), []);
        let again = leader.commit(1, &carried_out(&command)).await;
        assert!(matches!(again, Err(JournalError::CommandWithdrawn(_))), "{again:?}");
        assert_eq!(operator.withdraw(ticket).await.unwrap(), done);
    }

    async fn a_withdrawn_or_expired_command_takes_no_effect(scratch: Scratch) {
        let (leader, operator) = (leader(&scratch.url).await, journal(&scratch.url));
        let (_, expired) = submit(&operator, &leader, "expired").await;
        scratch.run("UPDATE ha_command SET expires_at = expires_at - 10000000").await;
        let (ticket, withdrawn) = submit(&operator, &leader, "withdrawn").await;
        assert_eq!(operator.withdraw(ticket).await.unwrap(), None);
        assert_eq!(leader.pending_commands().await.unwrap(), []);
        for command in [&expired, &withdrawn] {
            let result = leader.commit(1, &carried_out(command)).await;
            assert!(matches!(result, Err(JournalError::CommandWithdrawn(id)) if id == command.id));
        }
        assert_eq!(leader.timeline(1).await.unwrap(), []);

        // Refusing a withdrawn command has no effect, so the commit still succeeds.
        let mut report = carried_out(&withdrawn);
        report.answers[0].response = Response::Refused("no".to_owned());
        leader.commit(1, &report).await.unwrap();
        assert_eq!(operator.response(ticket).await.unwrap(), None);

        // Simulate a clock that jumps back by an hour.
        scratch.run("UPDATE ha_command SET expires_at = expires_at + 3600000000").await;
        assert_eq!(leader.pending_commands().await.unwrap(), []);

        // Submitting a command must fail if its withdrawal reached the database first.
        let late = Ticket::random();
        assert_eq!(operator.withdraw(late).await.unwrap(), None);
        assert!(operator.submit(late, "ann", "", expired.order).await.is_err());
    }

    async fn command_is_either_answered_or_withdrawn(scratch: Scratch) {
        race_withdrawals(&leader(&scratch.url).await, &journal(&scratch.url)).await;
    }

    async fn command_from_a_newer_version_is_refused(scratch: Scratch) {
        let (leader, operator) = (leader(&scratch.url).await, journal(&scratch.url));
        let (ticket, _) = submit(&operator, &leader, "newer").await;
        scratch.run("UPDATE ha_command SET command = replace(command, 'abandon', 'relocate')").await;
        submit(&operator, &leader, "known").await;
        let response = operator.response(ticket).await.unwrap();
        assert!(matches!(&response, Some(Response::Refused(why)) if why.contains("relocate")), "{response:?}");
    }
}
