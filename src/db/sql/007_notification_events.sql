-- Releases up to 0.7 stored these events as a similar one, with a marker in `reason`.
UPDATE ha_notification SET event = reason, reason = NULL
WHERE (event = 'instance.resize.end' AND reason IN ('instance.resize_confirm.end', 'instance.resize_revert.end',
        'instance.shelve_offload.end', 'instance.unshelve.end'))
    OR (event = 'compute_task.migrate_server.error' AND reason = 'instance.resize.error')
    OR (event = 'instance.live_migration_rollback.end' AND reason = 'instance.live_migration_abort.end')
    OR (event = 'service.disabled' AND reason = 'service.delete');
UPDATE ha_notification SET event = 'service.forced_down_disabled', reason = NULL
WHERE event = 'service.forced_down' AND reason = 'service.disabled';
