-- Copies what `ha_round` and the `instance.round` rows record about repeated readings into each state's row. The table
-- and the copied columns are dropped once no view reads them. Each statement moves its rows out of its own condition, so
-- it can be repeated.
UPDATE ha_state_stored AS state JOIN (
    SELECT own.observer, own.meter, own.resource_id, own.round,
        CASE WHEN JSON_VALID(shared.volumes)
            THEN JSON_EXTRACT(shared.volumes, CONCAT('$."', own.round_place, '"')) + 0e0 END AS volume
    FROM ha_state_stored AS own JOIN ha_round AS shared USING (observer, round)
    -- The limit makes the server compute this table before it updates any row.
    LIMIT 9223372036854775807
) AS measured ON state.observer = measured.observer AND state.meter = measured.meter AND state.resource_id = measured.resource_id
JOIN ha_round AS poll ON poll.observer = measured.observer AND poll.round = measured.round
SET state.epoch = poll.epoch,
    state.seq = poll.first_seq + state.round_place,
    state.observed_at = poll.observed_at,
    state.received_at = poll.received_at,
    state.believed_for = poll.believed_for,
    state.paths = poll.paths,
    state.history_at = GREATEST(state.history_at, poll.observed_at),
    state.volume = coalesce(measured.volume, state.volume),
    state.since = IF(measured.volume IS NULL, state.since, poll.received_at),
    state.since_epoch = IF(measured.volume IS NULL, state.since_epoch, poll.epoch),
    state.since_seq = IF(measured.volume IS NULL, state.since_seq, poll.first_seq + state.round_place),
    state.rounds = IF(measured.volume IS NULL, coalesce(poll.count - state.round_before, state.rounds), 1)
WHERE (poll.epoch, poll.first_seq + state.round_place) > (state.epoch, state.seq);
-- In an `instance.round` row, `round_place` is how far the sequence numbers have advanced, and `round_before` counts
-- the repeats.
UPDATE ha_state_stored AS poll JOIN ha_state_stored AS state ON state.observer = poll.observer
    AND state.meter = 'instance.state' AND state.epoch = poll.epoch AND state.seq BETWEEN poll.seq - poll.volume AND poll.seq
SET state.seq = state.seq + poll.round_place,
    state.rounds = state.rounds + poll.round_before,
    state.observed_at = poll.observed_at,
    state.received_at = poll.received_at,
    state.confirmed_at = poll.received_at
WHERE poll.meter = 'instance.round' AND poll.resource_id = poll.observer
    AND poll.round_place IS NOT NULL AND poll.round_before IS NOT NULL;
UPDATE ha_state_stored SET seq = seq + round_place, round_place = NULL, round_before = NULL
WHERE meter = 'instance.round' AND round_place IS NOT NULL;
-- The binary log holds a whole row twice for each update, so the columns of a watermark that never change move out.
CREATE TABLE IF NOT EXISTS ha_watermark_path (
    id BIGINT NOT NULL,
    collector VARCHAR(255) NOT NULL,
    path VARCHAR(255) NOT NULL,
    believed_for BIGINT NOT NULL,
    PRIMARY KEY (id)
) TABLE_OPTIONS;
REPLACE INTO ha_watermark_path SELECT id, collector, path, believed_for FROM ha_watermark;
