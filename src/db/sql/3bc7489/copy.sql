-- Copies the rows of release 3bc7489 into the current tables. Runs in one transaction.
-- The targets are emptied first: an old collector may have written to them, or an old backup may
-- have been restored over a migrated database.
DELETE FROM ha_state;
DELETE FROM ha_observer;
DELETE FROM ha_instance_round;
DELETE FROM ha_seen;
DELETE FROM ha_host_key;
DELETE FROM ha_legacy_host;
-- How long a value had held was not recorded. The caller sets believed_for and cluster.
INSERT INTO ha_state (observer, meter, resource_id, epoch, seq, volume, since, since_epoch, since_seq,
    rounds, observed_at, received_at, believed_for, confirmed_at, quality, metadata, paths)
SELECT observer, meter, resource_id, epoch, seq, volume, received_at, epoch, seq,
    1, observed_at, received_at, 0, confirmed_at, quality, metadata, paths
FROM ha_state_3bc7489;
INSERT INTO ha_observer (observer, epoch, seq, began_at, observed_at, received_at, believed_for,
    collector, rival_epoch, rival_at)
SELECT observer, epoch, seq, began_received_at, observed_at, received_at, 0, '', rival_epoch, rival_at
FROM ha_observer_3bc7489;
-- An incomplete round counts as missing all its instances until the writer recounts them.
INSERT INTO ha_instance_round (observer, epoch, seq, instances, missing, received_at)
SELECT observer, epoch, seq, instances, CASE WHEN completed_at IS NULL THEN instances ELSE 0 END,
    coalesce(completed_at, (
        SELECT min(state.received_at) FROM ha_state_3bc7489 AS state
        WHERE state.observer = poll.observer AND state.epoch = poll.epoch
            AND state.seq BETWEEN poll.seq - poll.instances AND poll.seq
    ), 0)
FROM ha_round_3bc7489 AS poll;
INSERT INTO ha_seen (observer, epoch, runs, seen_at, retired_seq)
SELECT observer, epoch, runs, seen_at, retired_seq FROM ha_seen_3bc7489;
-- On MySQL the new table ignores letter case. Of two spellings the last used one is kept.
REPLACE INTO ha_host_key (observer, number, first_used_at, last_used_at)
SELECT observer, number, first_used_at, last_used_at FROM ha_host_key_3bc7489 ORDER BY last_used_at;
INSERT INTO ha_legacy_host (observer, keys_used_until)
SELECT DISTINCT observer, (SELECT coalesce(max(last_used_at), 0) FROM ha_host_key_3bc7489)
FROM ha_state_3bc7489;
