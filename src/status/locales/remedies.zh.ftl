
## The remedies of problem codes that differ from the advice for their kind

remedy-rejected = 在采集器日志和 docs/reference/wire.md 中查找原因；更正发送方的共享密钥、主机密钥或时钟，或消除其传输路径上的延迟
remedy-clock = 用 `timedatectl` 比较主机、采集器和数据库的时钟，并启用 NTP
remedy-mtu = 在主机、网关及两者之间的每个交换机端口上设置相同的 MTU；在该主机上运行 `ceilometer-polling-ha --check` 可查看能通过的包大小
