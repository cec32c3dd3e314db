
## The remedies of problem codes that differ from the advice for their kind

remedy-rejected = find the reason in the collector's log and in docs/reference/wire.md; correct the sender's secret, key or clock, or the delay on its transport
remedy-clock = compare the clocks of the host, the collector and the database with `timedatectl`, and enable NTP
remedy-mtu = set the same MTU on the host, the gateway and every switch port between them; `ceilometer-polling-ha --check` on the host shows the size that gets through
