# English messages of the dashboard, `compute-ha status` and `compute-ha events`. Syntax: https://projectfluent.org/
# The English for reason codes, instance states and advice is defined with those codes in Rust.

## Shared fragments

list-separator = { ", " }
list-clauses = { "; " }
list-or = { " or " }
list-more = { $names } and { $count } more
list-truncated = { $items } and more
list-cluster = all { $count } hosts of cluster { $cluster }
text-with-detail = { $text }: { $detail }
duration-exact = { " " }for { $age }
duration-up-to = { " " }for up to { $age }
duration-ended = { " " }for { $age }
duration-ongoing = { " " }(ongoing)
duration-unknown = { " " }(duration unknown)

## Problems. $duration is a duration-* message or empty; $count is the number of hosts.

problem-collector_silent = collector { $subject } has sent no heartbeat{ $duration }
problem-collector_gone = collector { $subject } has sent no heartbeat{ $duration }; other collectors cover its hosts
problem-collector_deaf = collector { $subject } has received no readings{ $duration }
problem-gateway_dead = gateway { $subject } has been down{ $duration }
problem-instance_twice = an instance has been active on two hosts{ $duration }, risking disk corruption (reported by { $hosts })
problem-storage_lost =
    { $count ->
        [one] { $hosts } has had no storage connectivity{ $duration }
       *[other] { $hosts } have had no storage connectivity{ $duration }
    }
problem-host_dead =
    { $count ->
        [one] { $hosts } has been down or isolated{ $duration }
       *[other] { $hosts } have been down or isolated{ $duration }
    }
problem-host_silent =
    { $count ->
        [one] { $hosts } has not reported{ $duration }
       *[other] { $hosts } have not reported{ $duration }
    }
problem-identity_conflict = two agents use the host name { $hosts }; their readings are not trusted
problem-ambiguous-name = cannot tell whether { $subject } and { $hosts } are the same host
problem-storage_unknown = storage state of { $hosts } has been unknown{ $duration }
problem-gateway_lost =
    { $count ->
        [one] { $hosts } has been unable to reach gateway { $subject }{ $duration }
       *[other] { $hosts } have been unable to reach gateway { $subject }{ $duration }
    }
problem-probe-lost = storage probe { $subject } has been failing on { $hosts }{ $duration }
problem-probe-dead = storage probe { $subject } has been failing{ $duration }
problem-hypervisor_silent = libvirt on { $hosts } has not responded{ $duration }
problem-instance_trouble =
    { $count ->
        [one] { $hosts } has had failed instances{ $duration } ({ $subject })
       *[other] { $hosts } have had failed instances{ $duration } ({ $subject })
    }
problem-network_lost =
    { $count ->
        [one] { $hosts } has been unreachable on network { $subject }{ $duration }
       *[other] { $hosts } have been unreachable on network { $subject }{ $duration }
    }
problem-probe_failed =
    { $count ->
        [one] { $hosts } has been unable to poll { $subject }{ $duration }
       *[other] { $hosts } have been unable to poll { $subject }{ $duration }
    }
problem-publisher_quiet = no readings from { $hosts } have arrived via { $subject }{ $duration }

## Evidence, appended to a problem

evidence-unknown-hosts =
    { $count ->
        [one] the state of { $count } host is unknown
       *[other] the state of { $count } hosts is unknown
    }
evidence-dead-gateway = reported by all { $count } hosts that probe it ({ $statuses })
evidence-lost-gateways = { $count } of { $total } gateways down ({ $statuses })
evidence-probe = { $name } ({ $status })
evidence-ping-vetoed = { $name } still responds, so ICMP may be filtered
evidence-affected = affected instances: { $names }
evidence-affected-paused = affected instances: { $names } ({ $count } with I/O errors)
evidence-no-ping = no reply to pings from { $observers }
evidence-ping = still replies to pings from { $observers }
evidence-observers = probed from { $observers }
evidence-ignores-pings = the host keeps reporting, so it may be filtering ICMP
evidence-ignored-pings = failed pings prove nothing, because it ignored them while it was still reporting
evidence-storage-path = its readings still arrive over the storage network ({ $paths }), so ICMP may be filtered
evidence-mtu = only packets of the full MTU ({ $mtu } bytes) are lost; check jumbo frames on the switches and the gateway
evidence-refused = its messages arrive but are rejected ({ $reason })
evidence-refusing = it has rejected messages ({ $refusals })
evidence-delayed = its readings arrive too late to be current
evidence-maintenance = in maintenance
evidence-other-hosts = other hosts
evidence-stale = no recent reading
evidence-probe-failed = the probe failed
evidence-clock-went-back = the database clock moved backwards
evidence-strange-value = the reading is neither 0 nor 1
evidence-no-status = no status received

## Results of service and path probes, and what to do about them

reply-service-responds = responds
reply-service-silent = no response
reply-service-failed = connection failed
reply-never = has never responded to this node ({ $detail })
reply-path-readable = readable
reply-path-timeout = read timed out
reply-path-error = I/O error
reply-advice-service = if other hosts fail too, check the service on the storage server; otherwise check this host's storage link and the firewalls for the service's port
reply-advice-path = look for mount, iSCSI or multipath errors with `dmesg` on the host; if other hosts fail too, check the storage server
reply-advice-icmp = the storage works: allow ICMP echo requests to the gateway, or remove its address from `storage_server_address`

## Announced shutdowns

shutdown-stop = its agent was stopped, so the host is not monitored
shutdown-reboot = it announced a reboot
shutdown-reboot-overdue = it announced a reboot over 15 minutes ago
shutdown-poweroff = it announced a power-off
shutdown-poweroff-with-instances = it announced a power-off while instances may have been running

## Why a host's storage state is unknown

unknown-conflict = two agents use this name (epochs { $epoch } and { $rival }, the latter last seen { $age } ago). Stop one or give it a unique [DEFAULT] host, then restart the other
unknown-silent = no heartbeat for { $age }
unknown-probe-failed = the probe failed: { $reason }
unknown-clock-went-back = the last reading is { $age } in the future: the database clock moved backwards
unknown-strange-value = the last reading is { $value }, neither 0 nor 1
unknown-stale = the last reading is { $age } old
unknown-clock-off = clock skew between host and collector is too large
unknown-collector-silent = the collector for this host has stopped sending heartbeats
unknown-collector-deaf = readings are overdue, but a collector outage cannot be ruled out yet
unknown-earlier-epoch = the last reading is from before the agent's restart
unknown-no-reading = no storage reading received
unknown-never-reported = external probes only: no agent has reported from this host

## Events

event-collector-outage = no readings from any of { $count } hosts for { $age }: the collector or its network was unavailable
event-omitted = earlier events are missing, because the range has too many; choose a shorter one
event-storage-lost = { $hosts } lost storage connectivity{ $duration }
event-not-reporting = { $hosts } stopped reporting{ $duration }
event-libvirt = libvirt on { $hosts } stopped responding{ $duration }
event-gateway-lost = { $hosts } lost connectivity to gateway { $subject }{ $duration }
event-probe-lost = storage probe { $subject } failed on { $hosts }{ $duration }
event-failed-probes = failed probes: { $names }
event-instance-changed =
    { $count ->
        [one] { $count } instance on { $hosts } changed state to { $subject }
       *[other] { $count } instances on { $hosts } changed state to { $subject }
    }

## Nova notifications. $count is the number of instances.

nova-instances =
    { $count ->
        [one] instance { $names }
       *[other] instances { $names }
    }
nova-unknown-host = an unknown host
nova-created =
    { $count ->
        [one] { $instances } was created on { $host }
       *[other] { $instances } were created on { $host }
    }
nova-live-migrated =
    { $count ->
        [one] { $instances } was live-migrated from { $host } to { $destination }
       *[other] { $instances } were live-migrated from { $host } to { $destination }
    }
nova-migrated =
    { $count ->
        [one] { $instances } was migrated from { $host } to { $destination }
       *[other] { $instances } were migrated from { $host } to { $destination }
    }
nova-evacuated =
    { $count ->
        [one] { $instances } was evacuated from { $host } to { $destination }
       *[other] { $instances } were evacuated from { $host } to { $destination }
    }
nova-deleted =
    { $count ->
        [one] { $instances } was deleted on { $host }
       *[other] { $instances } were deleted on { $host }
    }
nova-deleted-without-host =
    { $count ->
        [one] { $instances } was deleted
       *[other] { $instances } were deleted
    }
nova-offloaded =
    { $count ->
        [one] { $instances } was shelved and removed from { $host }
       *[other] { $instances } were shelved and removed from { $host }
    }
nova-unshelved =
    { $count ->
        [one] { $instances } was unshelved on { $destination }
       *[other] { $instances } were unshelved on { $destination }
    }
nova-resize-confirmed = the migration of { $instances } to { $destination } was confirmed
nova-resize-reverted = the resize or migration of { $instances } was reverted, back to { $destination }
nova-resize-failed = an attempt to resize or migrate { $instances } failed
nova-migrate-aborted = the live migration of { $instances } from { $host } was aborted
nova-build-failed = an attempt to create { $instances } on { $host } failed
nova-create-failed = { $instances } could not be created
nova-migrate-failed = { $instances } could not be migrated
nova-rebuild-failed = { $instances } could not be evacuated or rebuilt
nova-disabled = { $host } was disabled
nova-disabled-because = { $host } was disabled: { $reason }
nova-enabled = { $host } was enabled
nova-forced-down = { $host } was forced down
nova-forced-down-cleared = { $host } is no longer forced down
nova-still-disabled = { $host } remains disabled: { $reason }
nova-in-service = { $host } is enabled and not forced down
nova-service-deleted = the compute service of { $host } was deleted

## Host states

state-lost = lost
state-silent = silent
state-unknown = unknown
state-reachable = reachable
state-maintenance = maintenance
state-none = no storage
state-count = { $count } { $state }

## All pages

page-fleet = Fleet
page-incidents = Incidents
page-coverage = Coverage
page-events = Events
page-pipeline = Pipeline
page-as-of = As of
demo-title = Demo.
demo-banner = The hosts, their power and Nova are simulated; the collector, database, decider and dashboard are real. Add `--config-file { $file }` to the suggested commands.
demo-failure-ahead = { $host } fails after { $count } s.
demo-drain-refused = The drain was refused: { $why }
demo-host = Host
demo-cut-storage = Cut its storage
demo-cut-power = Cut its power
demo-stop-agent = Stop its agent
demo-drain = Drain it
demo-cut-all-storage = Cut all storage
demo-repair = Repair everything
page-skip = Skip to content
page-stale = This page is out of date: the server does not answer.
page-stale-since = Its last update was at
page-stale-refused = This page is out of date: the server no longer accepts your login. Reload it to log in again.
page-stale-title = Out of date
page-not-found = Page not found
page-token-file = Authentication required: use any user name, and the token in { $file } on the dashboard's host as the password.
page-token-option = Authentication required: use any user name, and [dashboard] token as the password.
page-problems = Problems
page-apply = Apply
page-all = all
page-no-database = Database unavailable
page-no-database-advice = Host states cannot be shown until the database is readable. Run `compute-ha doctor` to find the cause.

## Table columns

column-host = Host
column-hosts = Hosts
column-storage = Storage
column-duration = Duration
column-last-seen = Last seen
column-gateways = Gateways
column-instances = Instances
column-cluster = Cluster
column-gateway = Gateway
column-state = State
column-loss = Loss ratio
column-rtt = Round-trip time
column-last-probed = Last probed
column-source = Source
column-name = Name
column-project = Project
column-disks = Disks
column-uuid = UUID
column-meter = Meter
column-resource = Resource
column-value = Value
column-authentication = Authentication
column-time = Time
column-event = Event
column-collector = Collector
column-heartbeat = Last heartbeat
column-last-reading = Last reading
column-lag = Lag
column-rejected = Rejected since startup
column-offset = Clock offset
column-key = Key
column-needs-key = Hosts that need a new key
column-incident = Incident
column-cause = Cause
column-failed-at = Failed at
column-progress = Progress
column-outcome = Outcome
column-detail = Details
column-after = Since the failure
column-state-after = State reached, since the failure
column-gate = Gate
column-reason = Reason
column-remedy = What to do
column-protection = Protection
column-protected = Instances protected
column-findings = Findings

## Fleet page

fleet-empty = No host has reported yet
fleet-empty-advice = Check that ceilometer-polling-ha runs on the compute nodes, that a publisher in their pipeline_ha.yaml points to this collector's address and port, that telemetry_secret matches on both sides, and that [database] connection is the database that ceilometer-collector-ha writes to.
fleet-hosts =
    { $count ->
        [one] { $count } host
       *[other] { $count } hosts
    }
fleet-loading = Loading { $hosts }
fleet-partial = Showing host states only. Gateways and instances are still loading.
fleet-blocked = Failover is blocked on a fleet of { $hosts }
fleet-healthy = No problems on { $hosts }
fleet-warnings = No urgent problems on { $hosts }
fleet-urgent =
    { $count ->
        [one] { $count } urgent problem in a fleet of { $hosts }
       *[other] { $count } urgent problems in a fleet of { $hosts }
    }
fleet-urgent-title = { $count } urgent
fleet-incidents =
    { $count ->
        [one] { $count } open incident in a fleet of { $hosts }
       *[other] { $count } open incidents in a fleet of { $hosts }
    }
fleet-advice = What to do
fleet-by-state = Hosts by state
fleet-by-cluster = Hosts by cluster
fleet-no-cluster = No cluster
fleet-search = Host or instance
fleet-clear = Clear filters
fleet-no-match = No matching hosts
fleet-truncated = First { $shown } of { $count } hosts, sorted by severity
fleet-gateways = { $count } of { $total } up

## Host page

host-not-found = Host { $host } not found
host-not-found-detail = No host with this name has reported.
host-list-all = List all hosts
host-cluster = Cluster: { $cluster }
host-storage-unknown = Storage state unknown: { $reason }
host-storage-lost = Storage unreachable
host-storage-reachable = Storage reachable
host-duration = Duration:
host-maintenance = in maintenance until { $until } UTC: { $reason } ({ $user })
host-aliases = also probed as { $names }
host-boot-id = Boot ID: { $id }
host-system-uuid = System UUID: { $id }
host-addresses = Addresses: { $addresses }
host-gateways = Storage gateways
host-powered-off = powered off
host-evacuated-to = evacuated to { $host }
host-stale = stale: { $status }
host-sources = Publishers and external probes
host-publisher-active = active
host-publisher-stale = stale
host-probe-from = Probe from
host-unreachable = unreachable
host-instances =
    { $count ->
        [one] { $count } instance
       *[other] { $count } instances
    }
host-duplicate-instance = active on two hosts
host-affected-instance = affected by the storage failure
host-possibly-affected = may be affected
host-all-readings = All readings
host-readings = Latest reading per meter

## Host history

range-5min = 5 minutes
range-hour = 1 hour
range-day = 24 hours
range-week = 7 days
history-title = History
history-reporting = Reporting
history-libvirt = libvirt
history-no-events = No events in this time range.
history-truncated = Showing { $shown } of { $count } gateways, those with outages first.
chart-loss = Loss ratio, gateway { $gateway }
chart-rtt = Round-trip time, gateway { $gateway }
chart-response-time = Response time, { $gateway }
chart-failure = Failed for { $age } ({ $status })
chart-empty = No samples
chart-outage = Gateway down for { $age } ({ $status })
legend-ok = No failure recorded
legend-failed = Failure
legend-silent = Not reporting
legend-no-data = No data
legend-samples = Samples
legend-outage = Gateway down
legend-threshold = Threshold { $value }
legend-default-threshold = Default threshold { $value } (not reported by the agent)

## Events page

events-of-host = Events for { $host }
events-since = Since
events-until = Until
events-now = now
events-kind = Kind
events-hint = Enter a time such as `2026-03-01 02:00`, or an age such as `30min`, `2h` or `7d`.
events-none = No events in this time range:
events-caption = Events, newest first
events-more = and { $count } more
events-invalid-time = invalid time "{ $text }": expected a time in UTC such as 2026-03-01 02:00, or an age such as 30min, 2h or 7d
history-invalid-span = invalid span "{ $text }": expected 5min, hour, day or week
events-reversed = invalid time range: the start is after the end

## Pipeline page

pipeline-healthy = Readings are arriving normally
pipeline-no-collector = No collector has written to this database
pipeline-no-readings = No host has reported yet
pipeline-degraded = Some readings are not arriving
pipeline-hint = Each collector exports more metrics, by default at `http://127.0.0.1:9181/metrics` on its own host. `compute-ha quarantine list` shows messages that could not be stored, and `compute-ha doctor` runs further checks.
pipeline-collectors = Collectors
pipeline-listening = listening
pipeline-clocks = Hosts with clock skew
pipeline-behind = { $age } behind
pipeline-ahead = { $age } ahead
pipeline-old-keys = Superseded keys still in use

## The decider's status

decider-never = Monitoring only: no decider has run, so failed hosts are not recovered automatically.
decider-none = No decider is running, so failed hosts are not recovered.
decider-no-leader = No decider holds the lease at the moment; a standby should take over within seconds.
decider-unreadable = Incidents cannot be shown: { $error }
decider-mode = Failover mode:
decider-cluster-mode = Cluster { $cluster }:
decider-leader = Leader: { $host }
decider-standbys = Standby: { $hosts }
decider-lost-standby = The decider on { $hosts } has stopped, so fewer can take over from the leader.
decider-blocked = Failover is blocked
decider-paused = Fencing is paused until { $until } UTC by { $user }: { $reason }
decider-left-disabled = { $host } is still disabled in Nova for incident { $id }, which is closed, so it takes no instances. Before you start it, read the end of `compute-ha incidents { $id }`. Once it works, run `{ $command }`
decider-stopped = The stop file suspends all actions
guests-audited = Guests at { $at } UTC: { $parts }
guests-stale = Whether all guests run is unknown: they were last checked at { $at } UTC
guests-running = { $count } running
guests-excused = { $count } { $why }
guests-unchecked = { $count } not checked
guests-none-down = none down
guests-down = { $count } down ({ $names })
excuse-never_launched = never started
excuse-bare_metal = on bare metal
excuse-owner = stopped by the owner
excuse-shut_down_inside = shut down from inside
excuse-in_progress = being worked on
excuse-listed = listed as down before
excuse-operator = left to an operator
decider-shared-outage = Shared storage outage on { $count ->
        [one] { $count } host
       *[other] { $count } hosts
    }. No host is fenced for this: too few other hosts reach the same storage, so moving instances would not help.
decider-missing = Facts that the decider lacks: { $facts }
mode-observe = (changes nothing)
mode-approve = (fences after approval)
mode-auto = (fences automatically)

## The decider's codes

verdict-failed_storage = storage lost
verdict-failed_powered_off = powered off
verdict-failed_dead = host down
verdict-hung = host hung
verdict-drill = drill
verdict-drain = drain
verdict-degraded = storage path lost
verdict-rebooted = rebooted
verdict-guests_down = guests down
verdict-unknown = host unreachable
phase-failed = failed
phase-fencing = fencing
phase-fenced = fenced
phase-evacuating = evacuating
phase-evacuated = evacuated
phase-recovering = recovering
phase-releasing = releasing
phase-degraded = degraded
phase-draining = draining
phase-drained = drained
phase-needs_operator = needs operator
phase-cancelled = cancelled
phase-recovered = recovered
phase-abandoned = abandoned
gate-startup = Startup
gate-self_check = Self-check
gate-identity = Identity
gate-mass_failure = Mass failure
gate-converged_role = Converged role
gate-flapping = Flapping
gate-foreign_change = Foreign change
gate-benefit = Benefit
gate-operator = Operator
need-approval = Approval:
need-identity = Unverified identity:
need-own_host = Decider's own host:
need-fence_failed = Fencing failed:
need-nova_refuses = Nova refuses:
need-disk_replaced = Disk replaced:
need-queued_request = Queued request:
need-unrequested_boot = Unrequested boot:
need-not_fenced = Not fenced:
need-no_capacity = No capacity:
need-instance_blocked = Instance blocked:
need-evacuation_unanswered = Evacuation unanswered:
need-evacuation_failed = Evacuation failed:
need-instances_left = Instances left:
need-not_running = Not running:
need-recovery_stalled = Recovery stalled:
need-suspended = Suspended:
need-drain_stalled = Drain stalled:
evacuation-evacuable = can be evacuated
evacuation-excluded = would stay down
evacuation-reported = last seen here
evacuation-stayed = stayed
evacuation-planned = planned
evacuation-requested = requested
evacuation-moving = moving
evacuation-moved = moved
evacuation-recovered = recovered
evacuation-migrated = migrated
evacuation-disk_replaced = disk replaced
evacuation-no_capacity = no capacity
evacuation-refused = refused
evacuation-unanswered = unanswered
evacuation-failed = failed
evacuation-ineligible = ineligible
evacuation-opted_out = opted out
evacuation-deleted = deleted
protection-protected = protected
protection-unverified = unverified
protection-needs_approval = needs approval
protection-unprotected = unprotected

## Where an incident stands. A countdown follows the messages that end in "in".

situation-prevent = To prevent the fence, run
situation-guests-down = Guests that should run are down
situation-alarm-ended = The alarm about guests that were down has ended
situation-unfenced = The host is not fenced
situation-back = The host came back by itself; the incident closes if it stays healthy
situation-drill-preparing = Closing the host to new instances before the drill powers it off
situation-drill-stopped = The drill ended before the host was fenced
story-plain = { $title }. { $situation }
story-pending = { $title }. { $situation }; `compute-ha explain { $host }` shows whether it will be, and `compute-ha abandon { $id } --reason TEXT` prevents that
story-needs = { $title }. { $situation }. An operator is needed: see `compute-ha incidents { $id }`
situation-fencing-in = Unless the host recovers, it will be fenced in
situation-observing-in = Observe mode changes nothing. The grace period ends in
situation-held-in = A closed gate will hold the fence back. The grace period ends in
situation-held = The fence waits for these gates, and begins as soon as they open: { $gates }
situation-mass-failure = The gate Mass failure opens without an approval once few enough hosts count as failed, as when another host returns.
situation-approve = To fence the host now, run
situation-due = The grace period has ended; checking the evidence once more
situation-would-fence = Observe mode changes nothing; auto mode would have fenced the host after { $age }
situation-unassessed = The host has failed and is not fenced; there is no current assessment
situation-inconclusive = The evidence no longer shows a failure, so the host is not being fenced
situation-returned = The host came back by itself after { $age }; the incident closes if it stays healthy
situation-fencing = Powering the host off; nothing is evacuated until that is confirmed
situation-fenced = The host is off; forcing its Nova service down
situation-blocklisted = The host is blocklisted in Ceph, but may be running. Instances recovered: { $count } of { $total }
situation-listing = The host is off; listing its instances
situation-evacuating = The host is off; evacuating its instances, { $count } of { $total } recovered so far
situation-checking = The host is off; { $moved } of { $total } instances have moved and are being checked, and { $count } have recovered
situation-evacuated = Instances recovered: { $count } of { $total }
situation-switched-on-at = { $progress }. The host will be switched on at { $time } UTC; `compute-ha maintenance { $host } --until 8h --reason TEXT` prevents that
situation-stays-off = { $progress }. The host stays off until `{ $command }`
situation-must-not-boot = { $progress }. Do not switch the host on by hand yet
situation-recovering = Powering the host on
situation-probation = Waiting for the host to boot, and for its storage to stay stable during the probation
situation-releasing = Returning the host to service in Nova
situation-degraded = The storage still works, but one of its paths does not. The host has not been drained
situation-draining = Moving the instances to other hosts without stopping them, { $count } of { $total } so far
situation-drained = Instances migrated: { $count } of { $total }. The host stays in maintenance until it is returned to service
situation-drain-ended = The drain has ended. Instances migrated: { $count } of { $total }
situation-cancelled = The host came back by itself and was not fenced
situation-recovered = The host is back in service. Instances recovered elsewhere: { $count } of { $total }
situation-abandoned = An operator abandoned the incident; the host's power and Nova service were left as they were
outcome-would-fence = auto mode would have fenced after { $age }
outcome-fenced = fenced after { $age }
outcome-returned = came back by itself after { $age }
outcome-closed = closed after { $age }

## Incident pages

incident-count =
    { $count ->
        [0] No open incidents
        [one] { $count } open incident
       *[other] { $count } open incidents
    }
incident-symptoms = Symptoms
incident-started-at = Started at:
incident-drill-ordered = the drill was ordered
incident-opened = the incident was opened
incident-open = Open incidents
incident-all-open = Show all { $count } open incidents
incident-open-truncated = First { $shown } of { $count } open incidents
incident-closed = Closed incidents
incident-closed-truncated = Newest { $shown } closed incidents; choose a host to see older ones
incident-closed-since = Closed since
incident-none-closed = No incident was closed in this time range.
incident-number = Incident { $id }
incident-title = Incident { $id } on { $host }: { $cause }
incident-not-found = Incident { $id } not found
incident-not-found-detail = It does not exist, or has expired from the journal.
incident-list-all = List incidents
incident-evidence = Evidence: { $evidence }
incident-host = Host:
incident-failed-at = Failed at:
incident-grace = Grace period: { $seconds } s
incident-approved = Approved by { $user } until
incident-needs = Needs an operator
incident-next = Next step
incident-instances-truncated = First { $shown } of { $count } instances, those with problems first
guest-down = still down: { $remaining }
guest-ran-again = down for { $time }, then ran again on { $host }
guest-stopped = down for { $time }, until its owner stopped it
guest-deleted = down for { $time }, until it was deleted
guest-kept-running = no outage was recorded, and it ran when the incident was closed
guest-not-running = no outage was recorded, and it did not run when the incident was closed
guest-gone = it was deleted or moved by someone else
event-fenced = { $host } was fenced in incident { $id }
event-guests-down = { $names } stopped working on { $host }
event-guests-back = guests stopped working on { $host }, and ran again: { $names }
event-guest-on = { $name } on { $host }
page-outages = Outages
outage-total = Outages: { $outages }. Instances: { $instances }. Downtime: { $time }
outage-boot = Downtime ends when a guest runs again with its disks. Its own boot is not counted.
outage-share = { $time } in this period
outage-projects = Totals by project
outage-month = Month (UTC)
outage-truncated = The newest { $shown } outages; the totals count all
outage-csv = Download as CSV
cause-host_failed = its host failed
cause-host_rebooted = its host rebooted
cause-storage_lost = its storage was lost
cause-fenced = its host was fenced
cause-drill = drill
cause-guest_crashed = it crashed
cause-not_running = it did not run
outage-down = down
outage-ran_again = ran again
outage-stopped = stopped by its owner
outage-deleted = deleted
column-downtime = Down for
incident-gates-now = Gates: all must be open for a fence
incident-gates-then = Gates, as recorded { $age } into the incident
incident-gate-open = open
incident-gate-closed = closed
incident-gate-remedy = To open it: { $remedy }
incident-timeline = Timeline
incident-first-evidence = first evidence of the failure
incident-guest-returned = { $name } runs again on { $host }, after { $time }
incident-entries-omitted = Entries omitted: { $count }
step-drill = Drill ordered
step-opened = Opened
step-draining = Drain started
step-drained = Drained
step-failed = Failure
step-detected = Detected
step-would-fence = Would be fenced
step-returned = Came back
step-fenced = Fenced
step-recovered = Instances recovered
step-closed = Closed
step-after = after { $age }
step-pending = not yet
command-approve = Allows the decider to power the host off and evacuate it. Check the closed gates first.
command-confirm-identity = States that the configured fence devices control this host and no other.
command-confirm-off = Only after you have seen that the host is off. If it is running, two hosts will write to the same disks.
command-retry = Retries the evacuations, once you have fixed the cause.
command-inspect = Shows what Nova did with this instance. Check before evacuating it by hand.
command-recover = Powers the host on and returns it to service, once you have repaired it.
command-recover-queue = Returns the host to service, once you have repaired it and purged its message queue.
command-recover-disks = Only after you have saved the original disks. The host deletes them when it returns to service.
command-recover-disks-queue = Only after you have saved the original disks, which the host deletes when it returns, and purged its message queue.
command-approve-drain = Allows the decider to live-migrate the host's instances.
command-retry-drain = Starts or retries the migrations, once you have fixed the cause.
command-end-drain = Ends the drain, and returns the host to service.
command-abandon = Closes the incident, and leaves the host's power and Nova as they are.

## Coverage page

coverage-none = No coverage report yet
coverage-none-advice = The leading decider publishes one every few minutes. It needs OpenStack credentials for that.
coverage-heading = { $count } of { $total } instances would be recovered automatically
coverage-heading-outdated = Outdated: { $heading }
coverage-heading-observing = { $count } of { $total } instances would be recovered in auto mode
coverage-age = This is what would happen to each instance if its host failed. Age of the report:
coverage-outdated = a pause, a maintenance, a mode or a fence device has changed since this report
coverage-expired = the report is over 15 minutes old
coverage-unknown = The protection now is unknown: { $why }. The leader makes a new report within seconds, or after a running failover.
coverage-failed = The latest check failed: { $error }
coverage-by-protection = Instances by protection
coverage-gaps = Gaps and warnings
coverage-warning = warning
coverage-hosts-truncated = First { $shown } of { $count } hosts, the least protected first
coverage-share = { $count } of { $total }
coverage-instances = Instances with findings of their own: { $count }
coverage-matching = Matching instances: { $count }
coverage-first = { $caption } (first { $shown } shown)
coverage-as-host = as its host
coverage-unchecked = Not checked: { $items }.
coverage-failures = What happens to the instances when their host fails
column-failure = Failure
column-recovered-alone = Recovered
column-waiting = Waiting for a person
failure-crash = Crash
failure-storage_loss = Storage loss
failure-power_loss = Total power loss
failure-of-domain = Loss of { $domain }
coverage-headroom = Host failures that the other hosts have room for, by an estimate: { $counts }.
