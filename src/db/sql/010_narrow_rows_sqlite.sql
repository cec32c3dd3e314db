-- Copies what `ha_round` and the `instance.round` rows record about repeated readings into each state's row. The table
-- and the copied columns are dropped once no view reads them.
UPDATE ha_state_stored AS state SET
    epoch = poll.epoch,
    seq = poll.first_seq + state.round_place,
    observed_at = poll.observed_at,
    received_at = poll.received_at,
    believed_for = poll.believed_for,
    paths = poll.paths,
    history_at = max(state.history_at, poll.observed_at),
    volume = coalesce(measured.volume, state.volume),
    since = iif(measured.volume IS NULL, state.since, poll.received_at),
    since_epoch = iif(measured.volume IS NULL, state.since_epoch, poll.epoch),
    since_seq = iif(measured.volume IS NULL, state.since_seq, poll.first_seq + state.round_place),
    rounds = iif(measured.volume IS NULL, coalesce(poll.count - state.round_before, state.rounds), 1)
FROM (
    SELECT own.observer, own.meter, own.resource_id, own.round,
        CASE WHEN json_valid(shared.volumes) THEN json_extract(shared.volumes, '$."' || own.round_place || '"') END AS volume
    FROM ha_state_stored AS own JOIN ha_round AS shared USING (observer, round)
) AS measured JOIN ha_round AS poll USING (observer, round)
WHERE state.observer = measured.observer AND state.meter = measured.meter AND state.resource_id = measured.resource_id
    AND (poll.epoch, poll.first_seq + state.round_place) > (state.epoch, state.seq);
-- In an `instance.round` row, `round_place` is how far the sequence numbers have advanced, and `round_before` counts
-- the repeats.
UPDATE ha_state_stored AS state SET
    seq = state.seq + poll.round_place,
    rounds = state.rounds + poll.round_before,
    observed_at = poll.observed_at,
    received_at = poll.received_at,
    confirmed_at = poll.received_at
FROM ha_state_stored AS poll
WHERE poll.meter = 'instance.round' AND poll.resource_id = poll.observer
    AND poll.round_place IS NOT NULL AND poll.round_before IS NOT NULL
    AND state.observer = poll.observer AND state.meter = 'instance.state' AND state.epoch = poll.epoch
    AND state.seq BETWEEN poll.seq - poll.volume AND poll.seq;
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
