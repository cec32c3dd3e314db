-- Generated from schema/view.rs for reading; no program uses this file.
DROP VIEW IF EXISTS ha_host;
DROP VIEW IF EXISTS ha_present;
DROP VIEW IF EXISTS ha_clock;
DROP VIEW IF EXISTS ha_observer;
CREATE VIEW ha_observer AS SELECT agent.observer, agent.epoch, agent.seq, agent.began_at,
    agent.observed_at + max(agent.received_at, (SELECT coalesce(max(coalesce(steady.received_at, mark.oldest)), 0) FROM ha_steady AS steady CROSS JOIN ha_watermark AS mark ON mark.id = steady.watermark
            WHERE steady.observer = agent.observer AND steady.epoch = agent.epoch
                AND steady.block = -1)) - agent.received_at AS observed_at,
    max(agent.received_at, (SELECT coalesce(max(coalesce(steady.received_at, mark.oldest)), 0) FROM ha_steady AS steady CROSS JOIN ha_watermark AS mark ON mark.id = steady.watermark
            WHERE steady.observer = agent.observer AND steady.epoch = agent.epoch
                AND steady.block = -1)) AS received_at,
    agent.believed_for, agent.collector, agent.rival_epoch, agent.rival_at, agent.clock_off_at
FROM ha_observer_stored AS agent;
DROP VIEW IF EXISTS ha_path;
CREATE VIEW ha_path AS SELECT route.observer, route.path, route.epoch, route.seq, max(route.received_at, (SELECT coalesce(max(coalesce(steady.received_at, mark.oldest)), 0) FROM ha_steady AS steady CROSS JOIN ha_watermark AS mark ON mark.id = steady.watermark
            WHERE steady.observer = route.observer AND steady.epoch = route.epoch
                AND steady.block = -1 AND (SELECT path FROM ha_watermark_path WHERE id = steady.watermark) = route.path)) AS received_at
FROM ha_path_stored AS route;
CREATE VIEW ha_clock AS SELECT CAST(round((julianday('now') - 2440587.5) * 86400000.0) AS INTEGER) * 1000 AS now;
CREATE VIEW ha_present AS
SELECT observer, host, cluster, meter, resource, value, since, rounds, age,
    CASE WHEN reason IS NOT NULL THEN 'unknown'
        WHEN is_switch AND value = 0 THEN 'down'
        WHEN is_switch OR meter = 'compute.heartbeat' THEN 'up'
        ELSE 'known' END AS verdict,
    reason, place, epoch, seq, quality, observed_at, confirmed_age, metadata, paths, fit_for_fencing
FROM (
    SELECT state.observer AS observer,
        CASE WHEN state.meter IN ('host.connectivity', 'host.power') THEN state.resource_id
            WHEN substr(state.meter, 1, 13) = 'host_network.'
                THEN substr(state.resource_id, 1, instr(state.resource_id, '/') - 1)
            ELSE state.observer END AS host,
        state.cluster AS cluster,
        state.meter AS meter,
        state.resource_id AS resource,
        state.volume AS value,
        state.since AS since,
        state.rounds + CASE WHEN state.meter IN ('compute.heartbeat', 'storage_gateway.rtt') THEN 0 ELSE max(0, CASE WHEN state.epoch = instance_poll.epoch
                AND state.seq BETWEEN instance_poll.seq - instance_poll.volume AND instance_poll.seq THEN (SELECT coalesce(max(steady.polls + CASE WHEN steady.received_at IS NULL THEN mark.polls ELSE 0 END), 0) FROM ha_steady AS steady CROSS JOIN ha_watermark AS mark ON mark.id = steady.watermark
            WHERE steady.observer = instance_poll.observer AND steady.epoch = instance_poll.epoch
                AND steady.block = instance_poll.seq / 64
                AND instance_poll.seq BETWEEN steady.first_seq AND steady.last_seq)
            ELSE (SELECT coalesce(max(steady.polls + CASE WHEN steady.received_at IS NULL THEN mark.polls ELSE 0 END), 0) FROM ha_steady AS steady CROSS JOIN ha_watermark AS mark ON mark.id = steady.watermark
            WHERE steady.observer = state.observer AND steady.epoch = state.epoch
                AND steady.block = state.seq / 64
                AND state.seq BETWEEN steady.first_seq AND steady.last_seq) END) END AS rounds,
        (clock.now - max(state.received_at, CASE WHEN state.epoch = instance_poll.epoch
                AND state.seq BETWEEN instance_poll.seq - instance_poll.volume AND instance_poll.seq THEN (SELECT coalesce(max(coalesce(steady.received_at, mark.oldest)), 0) FROM ha_steady AS steady CROSS JOIN ha_watermark AS mark ON mark.id = steady.watermark
            WHERE steady.observer = instance_poll.observer AND steady.epoch = instance_poll.epoch
                AND steady.block = instance_poll.seq / 64
                AND instance_poll.seq BETWEEN steady.first_seq AND steady.last_seq)
            ELSE (SELECT coalesce(max(coalesce(steady.received_at, mark.oldest)), 0) FROM ha_steady AS steady CROSS JOIN ha_watermark AS mark ON mark.id = steady.watermark
            WHERE steady.observer = state.observer AND steady.epoch = state.epoch
                AND steady.block = state.seq / 64
                AND state.seq BETWEEN steady.first_seq AND steady.last_seq) END)) / 1e6 AS age,
        state.meter IN ('storage_connectivity', 'hypervisor.connectivity', 'host.connectivity', 'host_network.connectivity', 'host.power', 'hardware.ipmi.chassis.power') AS is_switch,
        CASE WHEN state.meter <> 'instance.state' THEN NULL
            WHEN instance_round.seq IS NULL
                OR (state.epoch, state.seq) >= (instance_poll.epoch, instance_poll.seq - instance_round.instances)
                THEN 'there'
            WHEN instance_round.missing = 0 THEN 'gone'
            ELSE 'unconfirmed' END AS place,
        CASE WHEN agent.rival_at BETWEEN clock.now - 60000000 AND clock.now + 3000000 THEN 'identity_conflict'
            WHEN agent.received_at < clock.now - coalesce(heartbeat.believed_for, agent.believed_for) AND heartbeat.observer IS NOT NULL THEN CASE WHEN liveness.silent_until BETWEEN clock.now AND clock.now + 5000000 + 3000000
                AND liveness.silent_since >= agent.received_at AND liveness.silent_since >= coalesce(liveness.unusable_at, 0)
                AND liveness.silent_since >= coalesce(agent.clock_off_at, 0) THEN 'silent'
                WHEN collector.sent_at < clock.now - 5000000 THEN 'collector_silent'
                WHEN collector.listened_until <= coalesce(heartbeat.believed_for, agent.believed_for) + CASE WHEN collector.listened_since > agent.received_at THEN collector.listened_since ELSE agent.received_at END THEN 'collector_deaf'
                WHEN agent.clock_off_at >= clock.now - coalesce(heartbeat.believed_for, agent.believed_for) THEN 'clock_off'
                WHEN liveness.unusable_at >= clock.now - coalesce(heartbeat.believed_for, agent.believed_for) - 5000000 THEN 'stale'
                WHEN listener.collector IS NOT NULL THEN 'collector_deaf'
                ELSE 'silent' END
            WHEN collector.sent_at < clock.now - 5000000 AND NOT coalesce(liveness.silent_until BETWEEN clock.now AND clock.now + 5000000 + 3000000
                AND liveness.silent_since >= agent.received_at AND liveness.silent_since >= coalesce(liveness.unusable_at, 0)
                AND liveness.silent_since >= coalesce(agent.clock_off_at, 0), FALSE) THEN 'collector_silent'
            WHEN failure.received_at >= clock.now - failure.believed_for AND failure.received_at + 500000 > CASE WHEN instance_poll.observer IS NOT NULL THEN (SELECT coalesce(max(coalesce(steady.received_at, mark.oldest)), 0) FROM ha_steady AS steady CROSS JOIN ha_watermark AS mark ON mark.id = steady.watermark
            WHERE steady.observer = instance_poll.observer AND steady.epoch = instance_poll.epoch
                AND steady.block = instance_poll.seq / 64
                AND instance_poll.seq BETWEEN steady.first_seq AND steady.last_seq)
            ELSE (SELECT coalesce(max(coalesce(steady.received_at, mark.oldest)), 0) FROM ha_steady AS steady CROSS JOIN ha_watermark AS mark ON mark.id = steady.watermark
            WHERE steady.observer = state.observer AND steady.epoch = state.epoch
                AND steady.block = state.seq / 64
                AND state.seq BETWEEN steady.first_seq AND steady.last_seq) END THEN 'probe_failed'
            WHEN coalesce(instance_poll.epoch, state.epoch) < agent.epoch THEN 'earlier_life'
            WHEN coalesce(instance_poll.received_at, state.received_at) > clock.now + 3000000 THEN 'clock_went_back'
            WHEN max(coalesce(instance_poll.received_at, state.received_at), CASE WHEN instance_poll.observer IS NOT NULL THEN (SELECT coalesce(max(coalesce(steady.received_at, mark.oldest)), 0) FROM ha_steady AS steady CROSS JOIN ha_watermark AS mark ON mark.id = steady.watermark
            WHERE steady.observer = instance_poll.observer AND steady.epoch = instance_poll.epoch
                AND steady.block = instance_poll.seq / 64
                AND instance_poll.seq BETWEEN steady.first_seq AND steady.last_seq)
            ELSE (SELECT coalesce(max(coalesce(steady.received_at, mark.oldest)), 0) FROM ha_steady AS steady CROSS JOIN ha_watermark AS mark ON mark.id = steady.watermark
            WHERE steady.observer = state.observer AND steady.epoch = state.epoch
                AND steady.block = state.seq / 64
                AND state.seq BETWEEN steady.first_seq AND steady.last_seq) END) < clock.now - coalesce(instance_poll.believed_for, state.believed_for)
                THEN CASE WHEN agent.received_at < clock.now - coalesce(heartbeat.believed_for, agent.believed_for) THEN CASE WHEN liveness.silent_until BETWEEN clock.now AND clock.now + 5000000 + 3000000
                AND liveness.silent_since >= agent.received_at AND liveness.silent_since >= coalesce(liveness.unusable_at, 0)
                AND liveness.silent_since >= coalesce(agent.clock_off_at, 0) THEN 'stale'
                WHEN collector.sent_at < clock.now - 5000000 THEN 'collector_silent'
                WHEN collector.listened_until <= coalesce(heartbeat.believed_for, agent.believed_for) + CASE WHEN collector.listened_since > agent.received_at THEN collector.listened_since ELSE agent.received_at END THEN 'collector_deaf'
                WHEN agent.clock_off_at >= clock.now - coalesce(heartbeat.believed_for, agent.believed_for) THEN 'clock_off'
                WHEN liveness.unusable_at >= clock.now - coalesce(heartbeat.believed_for, agent.believed_for) - 5000000 THEN 'stale'
                WHEN listener.collector IS NOT NULL THEN 'collector_deaf'
                ELSE 'stale' END
                    WHEN collector.listened_until <= coalesce(instance_poll.believed_for, state.believed_for) + CASE WHEN collector.listened_since > max(coalesce(instance_poll.received_at, state.received_at), CASE WHEN instance_poll.observer IS NOT NULL THEN (SELECT coalesce(max(coalesce(steady.received_at, mark.oldest)), 0) FROM ha_steady AS steady CROSS JOIN ha_watermark AS mark ON mark.id = steady.watermark
            WHERE steady.observer = instance_poll.observer AND steady.epoch = instance_poll.epoch
                AND steady.block = instance_poll.seq / 64
                AND instance_poll.seq BETWEEN steady.first_seq AND steady.last_seq)
            ELSE (SELECT coalesce(max(coalesce(steady.received_at, mark.oldest)), 0) FROM ha_steady AS steady CROSS JOIN ha_watermark AS mark ON mark.id = steady.watermark
            WHERE steady.observer = state.observer AND steady.epoch = state.epoch
                AND steady.block = state.seq / 64
                AND state.seq BETWEEN steady.first_seq AND steady.last_seq) END) THEN collector.listened_since ELSE max(coalesce(instance_poll.received_at, state.received_at), CASE WHEN instance_poll.observer IS NOT NULL THEN (SELECT coalesce(max(coalesce(steady.received_at, mark.oldest)), 0) FROM ha_steady AS steady CROSS JOIN ha_watermark AS mark ON mark.id = steady.watermark
            WHERE steady.observer = instance_poll.observer AND steady.epoch = instance_poll.epoch
                AND steady.block = instance_poll.seq / 64
                AND instance_poll.seq BETWEEN steady.first_seq AND steady.last_seq)
            ELSE (SELECT coalesce(max(coalesce(steady.received_at, mark.oldest)), 0) FROM ha_steady AS steady CROSS JOIN ha_watermark AS mark ON mark.id = steady.watermark
            WHERE steady.observer = state.observer AND steady.epoch = state.epoch
                AND steady.block = state.seq / 64
                AND state.seq BETWEEN steady.first_seq AND steady.last_seq) END) END THEN 'collector_deaf'
                    WHEN agent.clock_off_at >= clock.now - coalesce(instance_poll.believed_for, state.believed_for) THEN 'clock_off' ELSE 'stale' END
            WHEN state.since >= agent.began_at AND clock.now < agent.began_at + 2000000 + coalesce(heartbeat.believed_for, agent.believed_for) / 2
                AND replaced.seen_at > agent.began_at - coalesce(heartbeat.believed_for, agent.believed_for) AND shutdown_state.epoch IS NULL THEN 'earlier_life'
            WHEN state.meter IN ('storage_connectivity', 'hypervisor.connectivity', 'host.connectivity', 'host_network.connectivity', 'host.power', 'hardware.ipmi.chassis.power') AND state.volume NOT IN (0, 1) THEN 'strange_value' END AS reason,
        state.epoch AS epoch,
        state.seq AS seq,
        state.quality AS quality,
        state.observed_at + max(state.received_at, CASE WHEN state.epoch = instance_poll.epoch
                AND state.seq BETWEEN instance_poll.seq - instance_poll.volume AND instance_poll.seq THEN (SELECT coalesce(max(coalesce(steady.received_at, mark.oldest)), 0) FROM ha_steady AS steady CROSS JOIN ha_watermark AS mark ON mark.id = steady.watermark
            WHERE steady.observer = instance_poll.observer AND steady.epoch = instance_poll.epoch
                AND steady.block = instance_poll.seq / 64
                AND instance_poll.seq BETWEEN steady.first_seq AND steady.last_seq)
            ELSE (SELECT coalesce(max(coalesce(steady.received_at, mark.oldest)), 0) FROM ha_steady AS steady CROSS JOIN ha_watermark AS mark ON mark.id = steady.watermark
            WHERE steady.observer = state.observer AND steady.epoch = state.epoch
                AND steady.block = state.seq / 64
                AND state.seq BETWEEN steady.first_seq AND steady.last_seq) END) - state.received_at AS observed_at,
        CASE WHEN state.confirmed_at IS NOT NULL THEN (clock.now - max(state.confirmed_at, CASE WHEN state.epoch = instance_poll.epoch
                AND state.seq BETWEEN instance_poll.seq - instance_poll.volume AND instance_poll.seq THEN (SELECT coalesce(max(coalesce(steady.received_at, mark.oldest)), 0) FROM ha_steady AS steady CROSS JOIN ha_watermark AS mark ON mark.id = steady.watermark
            WHERE steady.observer = instance_poll.observer AND steady.epoch = instance_poll.epoch
                AND steady.block = instance_poll.seq / 64
                AND instance_poll.seq BETWEEN steady.first_seq AND steady.last_seq)
            ELSE (SELECT coalesce(max(coalesce(steady.received_at, mark.oldest)), 0) FROM ha_steady AS steady CROSS JOIN ha_watermark AS mark ON mark.id = steady.watermark
            WHERE steady.observer = state.observer AND steady.epoch = state.epoch
                AND steady.block = state.seq / 64
                AND state.seq BETWEEN steady.first_seq AND steady.last_seq) END)) / 1e6 END AS confirmed_age,
        state.metadata AS metadata,
        state.paths AS paths,
        state.quality <> 'legacy' AND state.tags IS NOT NULL AND contradiction.observer IS NULL AS fit_for_fencing
    FROM ha_clock AS clock
    CROSS JOIN ha_state_stored AS state
    LEFT JOIN ha_observer AS agent ON agent.observer = state.observer
    LEFT JOIN ha_state_stored AS heartbeat ON heartbeat.observer = agent.observer AND heartbeat.meter = 'compute.heartbeat'
        AND heartbeat.resource_id = agent.observer AND heartbeat.epoch = agent.epoch AND heartbeat.tags IS NOT NULL
    LEFT JOIN ha_liveness AS liveness ON liveness.observer = agent.observer
    LEFT JOIN ha_collector AS collector ON collector.collector = agent.collector
    LEFT JOIN ha_listener AS listener ON listener.collector = collector.collector AND listener.path = ''
        AND listener.listened_until >= collector.sent_at
    LEFT JOIN ha_seen AS replaced ON replaced.observer = state.observer
        AND replaced.epoch = CASE WHEN state.meter = 'storage_connectivity' AND state.volume = 0 THEN (SELECT max(earlier.epoch) FROM ha_seen AS earlier
            WHERE earlier.observer = state.observer AND earlier.epoch < agent.epoch) END
    LEFT JOIN ha_state_stored AS shutdown_state ON shutdown_state.observer = replaced.observer AND shutdown_state.meter = 'compute.shutdown'
        AND shutdown_state.resource_id = replaced.observer AND shutdown_state.epoch = replaced.epoch
    LEFT JOIN ha_observer AS contradiction ON contradiction.observer =
        CASE WHEN state.meter = 'storage_connectivity' AND state.volume = 0 THEN (SELECT max(path.observer) FROM ha_path AS path
            WHERE path.observer = state.observer AND path.received_at >= state.since
                AND path.received_at >= clock.now - coalesce(heartbeat.believed_for, agent.believed_for) AND instr(state.metadata, ('"' || path.path || '"')) > 0) END
    LEFT JOIN ha_state_stored AS instance_poll ON state.meter = 'instance.state' AND instance_poll.observer = state.observer
        AND instance_poll.meter = 'instance.round' AND instance_poll.resource_id = state.observer
    LEFT JOIN ha_instance_round AS instance_round ON instance_round.observer = instance_poll.observer
        AND instance_round.epoch = instance_poll.epoch AND instance_round.seq = instance_poll.seq
    LEFT JOIN ha_state_stored AS failure ON failure.observer = state.observer
        AND failure.meter = 'pollster.failed' AND failure.epoch = agent.epoch
        AND failure.resource_id = (state.observer || '/' || CASE WHEN state.meter = 'instance.state' THEN 'instance.round'
            WHEN substr(state.meter, 1, 16) = 'storage_gateway.' THEN ('storage_gateway' || substr(state.resource_id, instr(state.resource_id, '/')))
            WHEN substr(state.meter, 1, 13) = 'host_network.' THEN ('host_network/' || state.resource_id)
            ELSE state.meter END)
        AND (failure.epoch, failure.seq)
            > (coalesce(instance_poll.epoch, state.epoch), coalesce(instance_poll.seq, state.seq))
) AS classified;
CREATE VIEW ha_host AS
SELECT host,
    CASE WHEN reason IS NULL THEN 'up' WHEN reason <> 'silent' THEN 'unknown'
        WHEN is_proven = 1 AND answers = 0 AND ignores_pings = 0 AND is_legacy = 0 AND excuse IS NULL THEN 'dead' ELSE 'silent' END AS state,
    CASE WHEN reason = 'silent' THEN CASE WHEN is_proven = 1 AND answers = 0 AND ignores_pings = 0 AND is_legacy = 0 AND excuse IS NULL THEN max(silent_since, coalesce(down_since, 0), coalesce(answered_at, 0), coalesce(maintenance_ended_at, 0), coalesce(reboot_ended_at, 0)) ELSE silent_since END END AS since,
    age, reason, unusable, ignores_pings, announced, excuse,
    maintenance_until, maintenance_reason, maintenance_by
FROM (
    SELECT agent.observer AS host,
        (clock.now - agent.received_at) / 1e6 AS age,
        CASE WHEN agent.rival_at BETWEEN clock.now - 60000000 AND clock.now + 3000000 THEN 'identity_conflict'
            WHEN agent.received_at > clock.now + 3000000 THEN 'clock_went_back'
            WHEN agent.received_at < clock.now - coalesce(heartbeat.believed_for, agent.believed_for) AND collector.collector IS NULL AND NOT coalesce(liveness.silent_until BETWEEN clock.now AND clock.now + 5000000 + 3000000
                AND liveness.silent_since >= agent.received_at AND liveness.silent_since >= coalesce(liveness.unusable_at, 0)
                AND liveness.silent_since >= coalesce(agent.clock_off_at, 0), FALSE) THEN 'stale'
            WHEN agent.received_at < clock.now - coalesce(heartbeat.believed_for, agent.believed_for) THEN CASE WHEN liveness.silent_until BETWEEN clock.now AND clock.now + 5000000 + 3000000
                AND liveness.silent_since >= agent.received_at AND liveness.silent_since >= coalesce(liveness.unusable_at, 0)
                AND liveness.silent_since >= coalesce(agent.clock_off_at, 0) THEN 'silent'
                WHEN collector.sent_at < clock.now - 5000000 THEN 'collector_silent'
                WHEN collector.listened_until <= coalesce(heartbeat.believed_for, agent.believed_for) + CASE WHEN collector.listened_since > agent.received_at THEN collector.listened_since ELSE agent.received_at END THEN 'collector_deaf'
                WHEN agent.clock_off_at >= clock.now - coalesce(heartbeat.believed_for, agent.believed_for) THEN 'clock_off'
                WHEN liveness.unusable_at >= clock.now - coalesce(heartbeat.believed_for, agent.believed_for) - 5000000 THEN 'stale'
                WHEN listener.collector IS NOT NULL THEN 'collector_deaf'
                ELSE 'silent' END END AS reason,
        CASE WHEN liveness.silent_until BETWEEN clock.now AND clock.now + 5000000 + 3000000
                AND liveness.silent_since >= agent.received_at AND liveness.silent_since >= coalesce(liveness.unusable_at, 0)
                AND liveness.silent_since >= coalesce(agent.clock_off_at, 0) THEN 1 ELSE 0 END AS is_proven,
        CASE WHEN liveness.silent_until BETWEEN clock.now AND clock.now + 5000000 + 3000000
                AND liveness.silent_since >= agent.received_at AND liveness.silent_since >= coalesce(liveness.unusable_at, 0)
                AND liveness.silent_since >= coalesce(agent.clock_off_at, 0) THEN liveness.silent_since ELSE CASE WHEN collector.listened_since > agent.received_at THEN collector.listened_since ELSE agent.received_at END END AS silent_since,
        CASE WHEN liveness.silent_until BETWEEN clock.now AND clock.now + 5000000 + 3000000
                AND liveness.silent_since >= agent.received_at AND liveness.silent_since >= coalesce(liveness.unusable_at, 0)
                AND liveness.silent_since >= coalesce(agent.clock_off_at, 0) THEN NULL WHEN agent.received_at < clock.now - coalesce(heartbeat.believed_for, agent.believed_for) AND liveness.unusable_at >= clock.now - coalesce(heartbeat.believed_for, agent.believed_for) - 5000000 THEN liveness.unusable_reason END AS unusable,
        CASE WHEN agent.received_at > liveness.ping_failed_at + 2000000
            OR probes.answers = 0 AND agent.received_at > probes.since + 2000000 THEN 1 ELSE 0 END AS ignores_pings,
        CASE WHEN heartbeat_state.quality = 'legacy' OR heartbeat_state.quality IS NOT NULL AND heartbeat_state.tags IS NULL THEN 1 ELSE 0 END AS is_legacy,
        probes.answers AS answers,
        probes.since AS down_since,
        CAST(clock.now - probes.answered_age * 1e6 AS INTEGER) AS answered_at,
        ended_maintenance.expires_at AS maintenance_ended_at,
        CASE WHEN shutdown_state.volume = 2 THEN agent.received_at + 900000000 END AS reboot_ended_at,
        CASE shutdown_state.volume WHEN 1 THEN 'stop' WHEN 2 THEN 'reboot' WHEN 3 THEN 'poweroff' END AS announced,
        CASE WHEN maintenance.observer IS NOT NULL THEN 'maintenance'
            WHEN shutdown_state.volume = 2 AND agent.received_at > clock.now - 900000000 THEN 'reboot'
            WHEN shutdown_state.volume = 3 AND json_extract(shutdown_state.metadata, '$.running_instances') = 0 THEN 'poweroff' END AS excuse,
        maintenance.expires_at AS maintenance_until,
        maintenance.reason AS maintenance_reason,
        maintenance.set_by AS maintenance_by
    FROM ha_clock AS clock
    CROSS JOIN ha_observer AS agent
    LEFT JOIN ha_state_stored AS heartbeat ON heartbeat.observer = agent.observer AND heartbeat.meter = 'compute.heartbeat'
        AND heartbeat.resource_id = agent.observer AND heartbeat.epoch = agent.epoch AND heartbeat.tags IS NOT NULL
    LEFT JOIN ha_liveness AS liveness ON liveness.observer = agent.observer
    LEFT JOIN ha_collector AS collector ON collector.collector = agent.collector
    LEFT JOIN ha_listener AS listener ON listener.collector = collector.collector AND listener.path = ''
        AND listener.listened_until >= collector.sent_at
    LEFT JOIN ha_state_stored AS heartbeat_state ON heartbeat_state.observer = agent.observer AND heartbeat_state.meter = 'compute.heartbeat'
        AND heartbeat_state.resource_id = agent.observer
    LEFT JOIN ha_state_stored AS shutdown_state ON shutdown_state.observer = agent.observer AND shutdown_state.meter = 'compute.shutdown'
        AND shutdown_state.resource_id = agent.observer AND shutdown_state.epoch = agent.epoch
    LEFT JOIN ha_maintenance AS maintenance ON maintenance.observer = agent.observer AND maintenance.expires_at > clock.now
    LEFT JOIN ha_maintenance AS ended_maintenance ON ended_maintenance.observer = agent.observer AND ended_maintenance.expires_at <= clock.now
    LEFT JOIN (
        SELECT coalesce(alias.observer, probe.host) AS host,
            min((coalesce(alias.observer, probe.host))) AS host_key,
            max(CASE WHEN (probe.reason IS NULL OR probe.reason = 'probe_failed' AND probe.age < 3)
                AND (probe.value = 1 OR probe.fit_for_fencing = 1) THEN probe.value END) AS answers,
            max(CASE WHEN (probe.reason IS NULL OR probe.reason = 'probe_failed' AND probe.age < 3)
                AND (probe.value = 1 OR probe.fit_for_fencing = 1) THEN probe.since END) AS since,
            min(CASE WHEN probe.value = 1 THEN probe.age END) AS answered_age
        FROM (SELECT host, observer, value, since, age, reason, fit_for_fencing FROM ha_present
            WHERE meter = 'host.connectivity' LIMIT 9223372036854775807) AS probe
        LEFT JOIN ha_host_alias AS alias ON alias.alias = probe.host
        WHERE probe.observer <> coalesce(alias.observer, probe.host)
        GROUP BY coalesce(alias.observer, probe.host)
    ) AS probes ON probes.host_key = (agent.observer) AND probes.host = agent.observer
    WHERE instr(agent.observer, '@') = 0
) AS classified;
DROP VIEW IF EXISTS ha_state;
CREATE VIEW ha_state AS SELECT state.observer, state.meter, state.resource_id, state.epoch, state.seq, state.volume, state.since,
    state.since_epoch, state.since_seq, state.rounds,
    state.observed_at + max(state.received_at, (SELECT coalesce(max(coalesce(steady.received_at, mark.oldest)), 0) FROM ha_steady AS steady CROSS JOIN ha_watermark AS mark ON mark.id = steady.watermark
            WHERE steady.observer = state.observer AND steady.epoch = state.epoch
                AND steady.block = state.seq / 64
                AND state.seq BETWEEN steady.first_seq AND steady.last_seq)) - state.received_at AS observed_at,
    max(state.received_at, (SELECT coalesce(max(coalesce(steady.received_at, mark.oldest)), 0) FROM ha_steady AS steady CROSS JOIN ha_watermark AS mark ON mark.id = steady.watermark
            WHERE steady.observer = state.observer AND steady.epoch = state.epoch
                AND steady.block = state.seq / 64
                AND state.seq BETWEEN steady.first_seq AND steady.last_seq)) AS received_at,
    state.believed_for, state.confirmed_at, state.history_at, state.history_volume,
    state.tags, state.quality, state.cluster, state.metadata, state.paths
FROM ha_state_stored AS state;
