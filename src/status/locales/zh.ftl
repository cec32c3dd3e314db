# Simplified Chinese messages. Keys and arguments must match en.ftl.

## Shared fragments

list-separator = 、
list-clauses = ；
list-or = 或
list-more = { $names } 及另外 { $count } 个
list-truncated = { $items } 等
list-cluster = 集群 { $cluster } 的全部 { $count } 台主机
text-with-detail = { $text }：{ $detail }
duration-exact = ，已持续 { $age }
duration-up-to = ，最长已持续 { $age }
duration-ended = ，持续 { $age }
duration-ongoing = （仍在持续）
duration-unknown = （持续时间未知）

## Problems. $duration is a duration-* message or empty; $count is the number of hosts.

problem-collector_silent = 采集器 { $subject } 没有心跳{ $duration }
problem-collector_gone = 采集器 { $subject } 没有心跳{ $duration }；其主机已由其他采集器覆盖
problem-collector_deaf = 采集器 { $subject } 未收到任何读数{ $duration }
problem-gateway_dead = 网关 { $subject } 不可用{ $duration }
problem-instance_twice = { $hosts } 上的实例同时在另一台主机上运行{ $duration }，磁盘可能损坏
problem-storage_lost = { $hosts } 存储连接中断{ $duration }
problem-host_dead = { $hosts } 宕机或网络隔离{ $duration }
problem-host_silent = { $hosts } 未上报{ $duration }
problem-identity_conflict = 两个代理使用同一主机名 { $hosts }，其读数不可信
problem-ambiguous-name = 无法确定 { $subject } 与 { $hosts } 是否为同一台主机
problem-storage_unknown = { $hosts } 的存储状态未知{ $duration }
problem-gateway_lost = { $hosts } 无法访问网关 { $subject }{ $duration }
problem-probe-lost = 存储探测 { $subject } 在 { $hosts } 上失败{ $duration }
problem-probe-dead = 存储探测 { $subject } 失败{ $duration }
problem-hypervisor_silent = { $hosts } 上的 libvirt 无响应{ $duration }
problem-instance_trouble = { $hosts } 上有实例故障{ $duration }（{ $subject }）
problem-network_lost = { $hosts } 在网络 { $subject } 上不可达{ $duration }
problem-probe_failed = { $hosts } 无法采集 { $subject }{ $duration }
problem-publisher_quiet = 未通过 { $subject } 收到 { $hosts } 的读数{ $duration }

## Evidence, appended to a problem

evidence-unknown-hosts = { $count } 台主机状态未知
evidence-dead-gateway = 探测它的全部 { $count } 台主机均报告故障（{ $statuses }）
evidence-lost-gateways = { $total } 个网关中 { $count } 个不可用（{ $statuses }）
evidence-probe = { $name }（{ $status }）
evidence-ping-vetoed = { $name } 仍有响应，ICMP 可能被过滤
evidence-affected = 受影响的实例：{ $names }
evidence-affected-paused = 受影响的实例：{ $names }（{ $count } 个有 I/O 错误）
evidence-no-ping = 不响应来自 { $observers } 的 ping
evidence-ping = 仍响应来自 { $observers } 的 ping
evidence-observers = 探测方为 { $observers }
evidence-ignores-pings = 该主机仍在上报，可能过滤了 ICMP
evidence-ignored-pings = 该主机在上报期间就不响应 ping，因此 ping 失败不能说明问题
evidence-storage-path = 其读数仍经存储网络到达（{ $paths }），ICMP 可能被过滤
evidence-mtu = 仅满 MTU（{ $mtu } 字节）的数据包丢失；请检查交换机和网关的巨型帧设置
evidence-refused = 其消息已到达但被拒绝（{ $reason }）
evidence-refusing = 它拒绝了消息（{ $refusals }）
evidence-delayed = 其读数到达过晚，已非当前状态
evidence-maintenance = 维护中
evidence-other-hosts = 其他主机
evidence-stale = 没有最新读数
evidence-probe-failed = 探测失败
evidence-clock-went-back = 数据库时钟发生回拨
evidence-strange-value = 读数既不是 0 也不是 1
evidence-no-status = 未收到状态

## Results of service and path probes, and what to do about them

reply-service-responds = 有响应
reply-service-silent = 无响应
reply-service-failed = 连接失败
reply-never = 从未响应过本机（{ $detail }）
reply-path-readable = 可读
reply-path-timeout = 读取超时
reply-path-error = I/O 错误
reply-advice-service = 若其他主机也失败，请检查存储服务器上的服务；否则请检查本机的存储链路以及该服务端口的防火墙
reply-advice-path = 在该主机上用 `dmesg` 查找挂载、iSCSI 或多路径错误；若其他主机也失败，请检查存储服务器
reply-advice-icmp = 存储工作正常：请放行发往该网关的 ICMP 回显请求，或从 `storage_server_address` 中移除其地址

## Announced shutdowns

shutdown-stop = 其代理已被停止，主机不受监控
shutdown-reboot = 已通告重启
shutdown-reboot-overdue = 通告重启已超过 15 分钟
shutdown-poweroff = 已通告关机
shutdown-poweroff-with-instances = 已通告关机，当时可能仍有实例在运行

## Why a host's storage state is unknown

unknown-conflict = 两个代理使用此名称（epoch { $epoch } 和 { $rival }，后者最近出现于 { $age } 前）。请停止其中一个或为其设置唯一的 [DEFAULT] host，然后重启另一个
unknown-silent = 已有 { $age } 没有心跳
unknown-probe-failed = 探测失败：{ $reason }
unknown-clock-went-back = 最新读数的时间超前 { $age }：数据库时钟发生回拨
unknown-strange-value = 最新读数为 { $value }，既不是 0 也不是 1
unknown-stale = 最新读数已是 { $age } 之前
unknown-clock-off = 主机与采集器的时钟偏差过大
unknown-collector-silent = 该主机的采集器已停止发送心跳
unknown-collector-deaf = 读数已逾期，但尚不能排除采集器故障
unknown-earlier-epoch = 最新读数产生于代理重启之前
unknown-no-reading = 未收到存储读数
unknown-never-reported = 仅有外部探测：该主机上没有代理上报过

## Events

event-collector-outage = 全部 { $count } 台主机均无读数，持续 { $age }：采集器或其网络不可用
event-omitted = 时间范围内的事件过多，更早的事件未列出；请缩短时间范围
event-storage-lost = { $hosts } 存储连接中断{ $duration }
event-not-reporting = { $hosts } 停止上报{ $duration }
event-libvirt = { $hosts } 上的 libvirt 无响应{ $duration }
event-gateway-lost = { $hosts } 与网关 { $subject } 的连接中断{ $duration }
event-probe-lost = 存储探测 { $subject } 在 { $hosts } 上失败{ $duration }
event-failed-probes = 失败的探测：{ $names }
event-instance-changed = { $hosts } 上 { $count } 个实例的状态变为{ $subject }

## Nova notifications. $count is the number of instances.

nova-instances = 实例 { $names }
nova-unknown-host = 未知主机
nova-created = { $instances } 已在 { $host } 上创建
nova-live-migrated = { $instances } 已从 { $host } 热迁移到 { $destination }
nova-migrated = { $instances } 已从 { $host } 冷迁移到 { $destination }
nova-evacuated = { $instances } 已从 { $host } 疏散到 { $destination }
nova-deleted = { $instances } 已在 { $host } 上删除
nova-deleted-without-host = { $instances } 已删除
nova-offloaded = { $instances } 已搁置并从 { $host } 移除
nova-unshelved = { $instances } 已在 { $destination } 上取消搁置
nova-resize-confirmed = { $instances } 到 { $destination } 的迁移已确认
nova-resize-reverted = { $instances } 的规格调整或迁移已回退，回到 { $destination }
nova-resize-failed = { $instances } 的一次规格调整或迁移尝试失败
nova-migrate-aborted = { $instances } 从 { $host } 的热迁移已中止
nova-build-failed = 在 { $host } 上创建{ $instances } 的尝试失败
nova-create-failed = { $instances } 创建失败
nova-migrate-failed = { $instances } 迁移失败
nova-rebuild-failed = { $instances } 疏散或重建失败
nova-disabled = { $host } 已被禁用
nova-disabled-because = { $host } 已被禁用：{ $reason }
nova-enabled = { $host } 已被启用
nova-forced-down = { $host } 已被强制标记为宕机
nova-forced-down-cleared = { $host } 已取消强制宕机标记
nova-still-disabled = { $host } 仍处于禁用状态：{ $reason }
nova-in-service = { $host } 处于启用状态，且未被强制标记为宕机
nova-service-deleted = { $host } 的计算服务已删除

## Host states

state-lost = 存储中断
state-silent = 未上报
state-unknown = 未知
state-reachable = 可达
state-maintenance = 维护中
state-none = 无存储
state-count = { $count } 台{ $state }

## All pages

page-fleet = 总览
page-incidents = 处置事件
page-coverage = 保护范围
page-events = 事件
page-pipeline = 数据管道
page-as-of = 截至
demo-title = 演示。
demo-banner = 主机、电源和 Nova 是模拟的；采集器、数据库、决策器和仪表板是真实的。请在建议的命令中加上 `--config-file { $file }`。
demo-failure-ahead = { $host } 将在启动 { $count } 秒后失去存储连接。
demo-drain-refused = 排空被拒绝：{ $why }
demo-host = 主机
demo-cut-storage = 切断其存储
demo-cut-power = 切断其电源
demo-stop-agent = 停止其代理
demo-drain = 排空该主机
demo-cut-all-storage = 切断所有存储
demo-repair = 全部修复
page-skip = 跳到正文
page-stale = 此页面已过时：服务器无应答。
page-stale-since = 上次更新时间：
page-stale-refused = 此页面已过时：服务器不再接受您的登录。请重新加载页面并再次登录。
page-stale-title = 已过时
page-not-found = 未找到页面
page-token-file = 需要认证：用户名任意，密码为仪表板所在主机上 { $file } 中的令牌。
page-token-option = 需要认证：用户名任意，密码为 [dashboard] token 的值。
page-problems = 问题
page-apply = 应用
page-all = 全部
page-no-database = 数据库不可用
page-no-database-advice = 数据库恢复之前无法显示主机状态。请运行 `compute-ha doctor` 查找原因。

## Table columns

column-host = 主机
column-hosts = 主机
column-storage = 存储
column-duration = 持续时间
column-last-seen = 最近上报
column-gateways = 网关
column-instances = 实例
column-cluster = 集群
column-gateway = 网关
column-state = 状态
column-loss = 丢包率
column-rtt = 往返时间
column-last-probed = 最近探测
column-source = 来源
column-name = 名称
column-project = 项目
column-disks = 磁盘
column-uuid = UUID
column-meter = 指标
column-resource = 资源
column-value = 值
column-authentication = 认证方式
column-time = 时间
column-event = 事件
column-collector = 采集器
column-heartbeat = 最近心跳
column-last-reading = 最近读数
column-lag = 延迟
column-rejected = 启动以来拒绝的消息
column-offset = 时钟偏差
column-key = 密钥
column-needs-key = 需要新密钥的主机
column-incident = 处置事件
column-cause = 原因
column-failed-at = 故障时间
column-progress = 进展
column-outcome = 结果
column-detail = 详情
column-after = 故障后
column-state-after = 故障后多久进入该状态
column-gate = 门控
column-reason = 原因
column-remedy = 处理方法
column-protection = 保护状态
column-protected = 受保护的实例
column-findings = 检查结果

## Fleet page

fleet-empty = 尚无主机上报
fleet-empty-advice = 请检查：计算节点上是否运行着 ceilometer-polling-ha；其 pipeline_ha.yaml 中是否有 publisher 指向本采集器的地址和端口；两端的 telemetry_secret 是否一致；[database] connection 是否为 ceilometer-collector-ha 写入的数据库。
fleet-hosts = { $count } 台主机
fleet-loading = 正在加载 { $hosts }
fleet-partial = 目前仅显示主机状态，网关和实例仍在加载。
fleet-blocked = 故障转移受阻（共 { $hosts }）
fleet-healthy = { $hosts }一切正常
fleet-warnings = { $hosts }没有紧急问题
fleet-urgent = { $hosts }中有 { $count } 个紧急问题
fleet-urgent-title = { $count } 个紧急问题
fleet-incidents = { $hosts }中有 { $count } 个未结束的处置事件
fleet-advice = 如何处理
fleet-by-state = 按状态统计的主机
fleet-by-cluster = 按集群分组的主机
fleet-no-cluster = 无集群
fleet-search = 主机或实例
fleet-clear = 清除筛选
fleet-no-match = 没有匹配的主机
fleet-truncated = { $count } 台主机中的前 { $shown } 台，按严重程度排序
fleet-gateways = { $total } 个中 { $count } 个正常

## Host page

host-not-found = 未找到主机 { $host }
host-not-found-detail = 没有该名称的主机上报过。
host-list-all = 查看全部主机
host-cluster = 集群：{ $cluster }
host-storage-unknown = 存储状态未知：{ $reason }
host-storage-lost = 存储不可达
host-storage-reachable = 存储可达
host-duration = 持续时间：
host-maintenance = 维护至 { $until } UTC：{ $reason }（{ $user }）
host-aliases = 也以 { $names } 的名称被探测
host-boot-id = 启动 ID：{ $id }
host-system-uuid = 系统 UUID：{ $id }
host-addresses = 地址：{ $addresses }
host-gateways = 存储网关
host-powered-off = 已断电
host-evacuated-to = 已疏散至 { $host }
host-stale = 已过期：{ $status }
host-sources = 上报通道和外部探测
host-publisher-active = 正常
host-publisher-stale = 已过期
host-probe-from = 探测方
host-unreachable = 不可达
host-instances = { $count } 个实例
host-duplicate-instance = 同时在两台主机上运行
host-affected-instance = 受存储故障影响
host-possibly-affected = 可能受影响
host-all-readings = 全部读数
host-readings = 各指标的最新读数

## Host history

range-5min = 5 分钟
range-hour = 1 小时
range-day = 24 小时
range-week = 7 天
history-title = 历史
history-reporting = 上报
history-libvirt = libvirt
history-no-events = 此时间范围内没有事件。
history-truncated = 显示 { $count } 个网关中的 { $shown } 个，发生过中断的在前。
chart-loss = 网关 { $gateway } 丢包率
chart-rtt = 网关 { $gateway } 往返时间
chart-response-time = { $gateway } 响应时间
chart-failure = 失败持续 { $age }（{ $status }）
chart-empty = 没有样本
chart-outage = 网关不可用 { $age }（{ $status }）
legend-ok = 无故障记录
legend-failed = 故障
legend-silent = 未上报
legend-no-data = 无数据
legend-samples = 样本
legend-outage = 网关不可用
legend-threshold = 阈值 { $value }
legend-default-threshold = 默认阈值 { $value }（代理未上报）

## Events page

events-of-host = { $host } 的事件
events-since = 开始
events-until = 结束
events-now = 现在
events-kind = 类型
events-hint = 请输入时间（如 `2026-03-01 02:00`）或距今时长（如 `30min`、`2h`、`7d`）。
events-none = 此时间范围内没有事件：
events-caption = 事件（最新的在前）
events-more = 及另外 { $count } 台
events-invalid-time = 时间“{ $text }”无效：应为 UTC 时间（如 2026-03-01 02:00）或距今时长（如 30min、2h、7d）
history-invalid-span = 时间范围“{ $text }”无效：应为 5min、hour、day 或 week
events-reversed = 时间范围无效：开始时间晚于结束时间

## Pipeline page

pipeline-healthy = 读数接收正常
pipeline-no-collector = 还没有采集器写入此数据库
pipeline-no-readings = 还没有主机上报
pipeline-degraded = 部分读数未能到达
pipeline-hint = 每个采集器都导出更多指标，默认地址为其所在主机的 `http://127.0.0.1:9181/metrics`。`compute-ha quarantine list` 列出无法存储的消息，`compute-ha doctor` 执行更多检查。
pipeline-collectors = 采集器
pipeline-listening = 正在监听
pipeline-clocks = 存在时钟偏差的主机
pipeline-behind = 慢 { $age }
pipeline-ahead = 快 { $age }
pipeline-old-keys = 仍在使用的旧密钥

## The decider's status

decider-never = 仅监控：决策器从未运行，故障主机不会自动恢复。
decider-none = 没有正在运行的决策器，故障主机不会得到恢复。
decider-no-leader = 目前没有决策器持有租约；备用决策器应在几秒内接管。
decider-unreadable = 无法显示处置事件：{ $error }
decider-mode = 故障转移模式：
decider-cluster-mode = 集群 { $cluster }：
decider-leader = 主决策器：{ $host }
decider-standbys = 备用：{ $hosts }
decider-lost-standby = { $hosts } 上的决策器已停止，可接替主决策器的节点因此减少。
decider-blocked = 故障转移受阻
decider-paused = { $user } 已暂停隔离，直至 { $until } UTC：{ $reason }
decider-left-disabled = { $host } 仍因已结束的处置事件 { $id } 在 Nova 中处于禁用状态，因此不接收实例。启动该主机前，请阅读 `compute-ha incidents { $id }` 的末尾。主机恢复后，请运行 `{ $command }`
decider-stopped = 停止文件已暂停所有操作
guests-audited = { $at } UTC 时的虚拟机：{ $parts }
guests-stale = 无法确定所有虚拟机是否都在运行：上次检查时间为 { $at } UTC
guests-running = { $count } 台运行中
guests-excused = { $count } 台{ $why }
guests-unchecked = { $count } 台未检查
guests-none-down = 无停机
guests-down = { $count } 台停机（{ $names }）
excuse-never_launched = 从未启动
excuse-bare_metal = 为裸金属
excuse-owner = 已被所有者停止
excuse-shut_down_inside = 已从内部关机
excuse-in_progress = 正在处理
excuse-listed = 此前已列为停机
excuse-operator = 已交由运维人员处理
decider-shared-outage = { $count } 台主机的共享存储中断。不会因此隔离任何主机：能访问同一存储的其他主机太少，迁移实例无济于事。
decider-missing = 决策器缺少的信息：{ $facts }
mode-observe = （不做任何更改）
mode-approve = （批准后隔离）
mode-auto = （自动隔离）

## The decider's codes

verdict-failed_storage = 存储中断
verdict-failed_powered_off = 已断电
verdict-failed_dead = 主机宕机
verdict-hung = 主机挂起
verdict-drill = 演练
verdict-drain = 排空
verdict-degraded = 存储路径丢失
verdict-rebooted = 已重启
verdict-guests_down = 虚拟机停止运行
verdict-unknown = 主机不可达
phase-failed = 故障
phase-fencing = 隔离中
phase-fenced = 已隔离
phase-evacuating = 疏散中
phase-evacuated = 已疏散
phase-recovering = 恢复中
phase-releasing = 恢复服务中
phase-degraded = 已降级
phase-draining = 排空中
phase-drained = 已排空
phase-needs_operator = 需要人工处理
phase-cancelled = 已取消
phase-recovered = 已恢复
phase-abandoned = 已放弃
gate-startup = 启动
gate-self_check = 自检
gate-identity = 身份
gate-mass_failure = 大规模故障
gate-converged_role = 融合角色
gate-flapping = 反复故障
gate-foreign_change = 外部更改
gate-benefit = 收益
gate-operator = 运维人员
need-approval = 批准：
need-identity = 身份未验证：
need-own_host = 决策器所在主机：
need-fence_failed = 隔离失败：
need-nova_refuses = Nova 拒绝：
need-disk_replaced = 磁盘已被替换：
need-queued_request = 队列中仍有请求：
need-unrequested_boot = 未经请求的启动：
need-not_fenced = 尚未隔离：
need-no_capacity = 容量不足：
need-instance_blocked = 实例受阻：
need-evacuation_unanswered = 疏散请求无应答：
need-evacuation_failed = 疏散失败：
need-instances_left = 仍有实例未疏散：
need-not_running = 未运行：
need-recovery_stalled = 恢复停滞：
need-suspended = 已暂停：
need-drain_stalled = 排空停滞：
evacuation-evacuable = 可疏散
evacuation-excluded = 不会疏散
evacuation-reported = 最近在此主机
evacuation-stayed = 留在原主机
evacuation-planned = 已计划
evacuation-requested = 已请求
evacuation-moving = 迁移中
evacuation-moved = 已迁移
evacuation-recovered = 已恢复
evacuation-migrated = 已迁移
evacuation-disk_replaced = 磁盘已被替换
evacuation-no_capacity = 容量不足
evacuation-refused = 被拒绝
evacuation-unanswered = 无应答
evacuation-failed = 失败
evacuation-ineligible = 无法疏散
evacuation-opted_out = 已排除
evacuation-deleted = 已删除
protection-protected = 受保护
protection-unverified = 未验证
protection-needs_approval = 需要批准
protection-unprotected = 未受保护

## Where an incident stands. A countdown follows the messages that end in "in".

situation-prevent = 如需阻止隔离，请运行
situation-guests-down = 应当运行的虚拟机已停止运行
situation-alarm-ended = 虚拟机停止运行的告警已结束
situation-unfenced = 主机尚未隔离
situation-back = 主机已自行恢复；若保持健康，事件将关闭
situation-drill-preparing = 演练断电之前，正在禁止向该主机调度新实例
situation-drill-stopped = 演练在主机被隔离之前结束
story-plain = { $title }。{ $situation }
story-pending = { $title }。{ $situation }；`compute-ha explain { $host }` 显示是否将被隔离，`compute-ha abandon { $id } --reason TEXT` 可阻止隔离
story-needs = { $title }。{ $situation }。需要运维人员处理：请查看 `compute-ha incidents { $id }`
situation-fencing-in = 若主机未恢复，距离隔离还有
situation-observing-in = 观察模式不做任何更改。距离宽限期结束还有
situation-held-in = 已关闭的门控将阻止隔离。距离宽限期结束还有
situation-held = 隔离正在等待以下门控，门控一旦打开即开始：{ $gates }
situation-mass-failure = 当计为故障的主机足够少时（例如另一台主机恢复），大规模故障门控无需批准即会打开。
situation-approve = 如需立即隔离该主机，请运行
situation-due = 宽限期已结束，正在再次核对证据
situation-would-fence = 观察模式不做任何更改；自动模式会在 { $age } 后隔离该主机
situation-unassessed = 主机已故障且尚未隔离；目前没有最新的评估
situation-inconclusive = 证据不再表明存在故障，因此暂不隔离该主机
situation-returned = 主机在 { $age } 后自行恢复；若保持正常，处置事件将结束
situation-fencing = 正在关闭主机电源；确认断电之前不会疏散实例
situation-fenced = 主机已断电，正在将其 Nova 服务标记为宕机
situation-blocklisted = 主机已被加入 Ceph 黑名单，但可能仍在运行。已恢复的实例：{ $count }/{ $total }
situation-listing = 主机已断电，正在列出其实例
situation-evacuating = 主机已断电，正在疏散实例：已恢复 { $count }/{ $total }
situation-checking = 主机已断电；{ $moved }/{ $total } 个实例已迁移并正在检查，{ $count } 个已恢复
situation-evacuated = 已恢复的实例：{ $count }/{ $total }
situation-switched-on-at = { $progress }。主机将于 { $time } UTC 上电；运行 `compute-ha maintenance { $host } --until 8h --reason TEXT` 可阻止上电
situation-stays-off = { $progress }。主机保持断电，直到运行 `{ $command }`
situation-must-not-boot = { $progress }。目前请勿手动为主机上电
situation-recovering = 正在为主机上电
situation-probation = 正在等待主机启动，且其存储在观察期内保持稳定
situation-releasing = 正在 Nova 中恢复该主机的服务
situation-degraded = 存储仍可用，但其中一条路径不可用。主机尚未排空
situation-draining = 正在不停机地将实例迁移到其他主机，已完成 { $count } / { $total }
situation-drained = 已迁移实例：{ $count } / { $total }。主机在恢复服务之前保持维护状态
situation-drain-ended = 排空已结束。已迁移实例：{ $count } / { $total }
situation-cancelled = 主机已自行恢复，未被隔离
situation-recovered = 主机已恢复服务。在其他主机上恢复的实例：{ $count }/{ $total }
situation-abandoned = 运维人员已放弃该处置事件；主机电源和 Nova 服务保持原状
outcome-would-fence = 自动模式会在 { $age } 后隔离
outcome-fenced = { $age } 后隔离
outcome-returned = { $age } 后自行恢复
outcome-closed = { $age } 后结束

## Incident pages

incident-count = { $count } 个未结束的处置事件
incident-symptoms = 症状
incident-started-at = 开始时间：
incident-drill-ordered = 已下令演练
incident-opened = 事件已创建
incident-open = 未结束的处置事件
incident-all-open = 显示全部 { $count } 个未结束的处置事件
incident-open-truncated = { $count } 个未结束的处置事件中的前 { $shown } 个
incident-closed = 已结束的处置事件
incident-closed-truncated = 最近 { $shown } 个已结束的处置事件；指定主机可查看更早的记录
incident-closed-since = 结束时间不早于
incident-none-closed = 此时间范围内没有已结束的处置事件。
incident-number = 处置事件 { $id }
incident-title = { $host } 的处置事件 { $id }：{ $cause }
incident-not-found = 未找到处置事件 { $id }
incident-not-found-detail = 它不存在，或已从日志中过期删除。
incident-list-all = 列出处置事件
incident-evidence = 证据：{ $evidence }
incident-host = 主机：
incident-failed-at = 故障时间：
incident-grace = 宽限期：{ $seconds } 秒
incident-approved = 由 { $user } 批准，有效期至
incident-needs = 需要人工处理
incident-next = 下一步
incident-instances-truncated = { $count } 个实例中的前 { $shown } 个，有问题的在前
guest-down = 仍未恢复：{ $remaining }
guest-ran-again = 停机 { $time }，随后在 { $host } 上恢复运行
guest-stopped = 停机 { $time }，直至被所有者关闭
guest-deleted = 停机 { $time }，直至被删除
guest-kept-running = 没有停机记录，处置事件结束时正在运行
guest-not-running = 没有停机记录，处置事件结束时未运行
guest-gone = 已被他人删除或迁移
event-fenced = { $host } 在处置事件 { $id } 中被隔离
event-guests-down = { $names } 在 { $host } 上停止工作
event-guests-back = { $host } 上的虚拟机停止工作，随后恢复运行：{ $names }
event-guest-on = { $name }（在 { $host } 上）
page-outages = 停机记录
outage-total = 停机次数：{ $outages }。实例数：{ $instances }。停机时间：{ $time }
outage-boot = 停机时间在虚拟机连同其磁盘恢复运行时结束，不包括虚拟机自身的启动时间。
outage-share = 其中 { $time } 在此时段内
outage-projects = 按项目合计
outage-month = 月份（UTC）
outage-truncated = 最近的 { $shown } 次停机；合计包含全部记录
outage-csv = 下载 CSV
cause-host_failed = 主机故障
cause-host_rebooted = 主机重启
cause-storage_lost = 存储中断
cause-fenced = 主机被隔离
cause-drill = 演练
cause-guest_crashed = 虚拟机崩溃
cause-not_running = 虚拟机未运行
outage-down = 停机中
outage-ran_again = 已恢复运行
outage-stopped = 已被所有者关闭
outage-deleted = 已删除
column-downtime = 停机时长
incident-gates-now = 门控：全部打开才会隔离
incident-gates-then = 门控（事件开始后 { $age } 的记录）
incident-gate-open = 打开
incident-gate-closed = 关闭
incident-gate-remedy = 打开条件：{ $remedy }
incident-timeline = 时间线
incident-first-evidence = 故障的最早证据
incident-guest-returned = { $name } 在停机 { $time } 后于 { $host } 上恢复运行
incident-entries-omitted = 已省略 { $count } 条记录
step-drill = 下令演练
step-opened = 已创建
step-draining = 开始排空
step-drained = 已排空
step-failed = 故障
step-detected = 已发现
step-would-fence = 本应隔离
step-returned = 自行恢复
step-fenced = 已隔离
step-recovered = 实例已恢复
step-closed = 已结束
step-after = { $age } 后
step-pending = 尚未完成
command-approve = 允许决策器关闭主机电源并疏散实例。请先查看已关闭的门控。
command-confirm-identity = 确认所配置的隔离设备控制的正是这台主机。
command-confirm-off = 仅在亲自确认主机已断电后执行。若主机仍在运行，两台主机将同时写入相同的磁盘。
command-retry = 排除原因后，重试疏散。
command-inspect = 查看 Nova 对该实例做了什么。手动疏散之前请先检查。
command-recover = 修复主机后，为其上电并恢复服务。
command-recover-queue = 修复主机并清空其消息队列后，使其恢复服务。
command-recover-disks = 仅在保存原始磁盘后执行。主机恢复服务时会删除这些磁盘。
command-recover-disks-queue = 仅在保存原始磁盘并清空主机的消息队列后执行。主机恢复服务时会删除这些磁盘。
command-approve-drain = 允许决策器热迁移该主机的实例。
command-retry-drain = 排除原因后，开始或重试迁移。
command-end-drain = 结束排空，并使主机恢复服务。
command-abandon = 结束该处置事件，主机电源和 Nova 保持原状。

## Coverage page

coverage-none = 尚无保护范围报告
coverage-none-advice = 主决策器每隔几分钟发布一次报告，为此它需要 OpenStack 凭据。
coverage-heading = { $total } 个实例中有 { $count } 个可自动恢复
coverage-heading-outdated = 已过时：{ $heading }
coverage-heading-observing = 在自动模式下，{ $total } 个实例中有 { $count } 个可恢复
coverage-age = 以下是每个实例在其主机故障时的结果。报告生成至今：
coverage-outdated = 此报告生成后，暂停、维护、模式或隔离设备已发生变化
coverage-expired = 此报告已生成超过 15 分钟
coverage-unknown = 当前的保护状态未知：{ $why }。主决策器会在数秒内（或在正在进行的故障转移结束后）生成新报告。
coverage-failed = 最近一次检查失败：{ $error }
coverage-by-protection = 按保护状态统计的实例
coverage-gaps = 缺口与警告
coverage-warning = 警告
coverage-hosts-truncated = { $count } 台主机中的前 { $shown } 台，保护最弱的在前
coverage-share = { $count }/{ $total } 个
coverage-instances = 自身存在问题的实例：{ $count }
coverage-matching = 匹配的实例：{ $count }
coverage-first = { $caption }（显示前 { $shown } 个）
coverage-as-host = 与其主机相同
coverage-unchecked = 未检查：{ $items }。
coverage-failures = 主机故障时实例的结果
column-failure = 故障
column-recovered-alone = 自动恢复
column-waiting = 等待人工处理
failure-crash = 崩溃
failure-storage_loss = 存储中断
failure-power_loss = 完全断电
failure-of-domain = { $domain } 整体断电
coverage-headroom = 据估算，其余主机可容纳的主机故障数：{ $counts }。

## Gateway statuses and pollster failure reasons, by code name

gateway-answered = 有应答
gateway-silent = 无应答
gateway-unreachable = 目标不可达
gateway-prohibited = 被防火墙拒绝
gateway-local_path_lost = 本机到它的链路、地址或路由已消失
gateway-time_exceeded = TTL 超时
gateway-path_error = 路径报告错误
gateway-came_around = 只经由另一个网络应答
gateway-too_late = 应答超时
failure-no_permission = 没有 ICMP 权限：授予 CAP_NET_RAW 或放宽 net.ipv4.ping_group_range
failure-output_blocked = 本机防火墙阻止了探测
failure-not_configured = storage_server_address 为空
failure-name_unresolved = 网关的名称无法解析
failure-descriptor_limit = 文件描述符用尽
failure-no_buffers = 套接字缓冲区用尽
failure-path_never_seen = 没有到一个从未应答的网关的路径：请检查地址、storage_interface 和路由
failure-probes_not_sent = 并非所有探测都能发出
failure-receive_overflow = 本机套接字丢弃了应答
failure-timers_late = 代理被停止或得不到 CPU
failure-no_quorum = 可探测的网关太少，无法判断
failure-system_error = 本机操作系统出错：见代理的日志
failure-hypervisor_denied = 没有 libvirt 权限：让代理的用户能打开其只读套接字
failure-hypervisor_unusable = 无法通过此 URI 使用 libvirt：见 libvirt_uri
failure-hypervisor_never_seen = libvirt 不存在，也从未应答本节点：是否已安装？见 libvirt_uri
failure-hypervisor_silent = libvirt 挂起或已停止
failure-hypervisor_error = libvirt 返回错误：见代理的日志
failure-instance_silent = 虚拟机的 QEMU 不应答 libvirt
failure-plugin_timeout = 超过时限，已被终止
failure-plugin_output = 输出过多，已被终止
failure-plugin_crashed = 被信号终止，或用尽了允许的内存
failure-plugin_garbage = 输出的格式无法读取
failure-plugin_missing = 无法启动：是否已安装并可执行？
failure-no_witness = 该网络中没有主机应答：问题可能出在本机
failure-no_hosts = 未配置要探测的主机
failure-bmc_silent = BMC 不应答
failure-never_answered = 从未应答本节点的网关：请检查其地址或名称
failure-path_changed = 网关经由本节点的另一个网络应答
failure-own_address = 网关地址是本节点自己的：其应答不能说明存储的状况
failure-only_probes_fail = 存储探测失败，但已建立的存储连接仍在工作

## Instance states and faults, by code name

instance-nostate = 无状态
instance-running = 运行中
instance-blocked = 阻塞
instance-paused = 已暂停
instance-shutdown = 正在关机
instance-shutoff = 已关机
instance-crashed = 已崩溃
instance-pmsuspended = 已挂起
instance-unknown = 未知
fault-two_hosts = 同时在另一台主机上运行，磁盘可能损坏
fault-io_error = I/O 错误
fault-crashed = 已崩溃
fault-failed = QEMU 已退出或启动失败
fault-watchdog = 被看门狗暂停

## Advice, by problem kind

advice-collector_silent = 请检查采集器而非计算节点：确认服务正在运行，并查看其 `/readyz`
advice-collector_deaf = { advice-collector_silent }
advice-gateway_dead = 请检查网关和存储网络，而非计算节点
advice-instance_twice = 立即确认 Nova 将该实例分配给了哪台主机，并在另一台上停止它
advice-storage_lost = 先检查交换机等共用设备，再按网关状态对应的建议处理（docs/guide/troubleshooting.md）
advice-host_dead = 检查主机的电源和控制台；已下线的主机可用 `compute-ha forget HOST` 移除
advice-host_silent = 在该主机上运行 `ceilometer-polling-ha --check`；已下线的主机可用 `compute-ha forget HOST` 移除
advice-identity_conflict = 在 `[DEFAULT] host` 和探测列表中为每台机器使用唯一的名称，重启相关代理，并用 `compute-ha forget HOST` 移除旧名称
advice-storage_unknown = 在该主机上运行 `ceilometer-polling-ha --check`，并在控制节点上运行 `compute-ha doctor`
advice-gateway_lost = { advice-storage_lost }
advice-hypervisor_silent = 在该主机上运行 `systemctl status libvirtd`；实例仍在运行，但不受监控
advice-instance_trouble = 用 `compute-ha status` 列出这些实例，并检查其卷和控制台
advice-network_lost = 检查主机在该网络上的链路、交换机端口和地址
advice-probe_failed = 在该主机上运行 `ceilometer-polling-ha --check`
advice-publisher_quiet = 检查防火墙规则或网络故障；已从管道中删除的 publisher 可用 `compute-ha forget HOST` 清除
advice-collector_gone = 重启该采集器以恢复冗余；已下线的采集器会在一天后自动移除
