# Build with scripts/build-rpm, which compiles the programs and stages all files in the source directory.
# The scriptlets call systemctl directly, so the spec also builds where systemd-rpm-macros isn't available.

%global debug_package %{nil}
%global _build_id_links none
%global _binary_payload w7.zstdio
# The manual pages are compressed below, because brp-compress fails with Debian's /bin/sh.
%global __brp_compress %{nil}
%global unitdir /usr/lib/systemd/system

# Each macro below takes the name of a program, which is also the name of its package and its unit.

# Applies the administrator's presets on first installation.
%define service_post() \
if [ "$1" -eq 1 ]; then \
    systemctl --no-reload preset %1.service || : \
fi

# Stops the service and its template instances on removal.
%define service_preun() \
if [ "$1" -eq 0 ]; then \
    systemctl --no-reload disable %1.service || : \
    [ ! -d /run/systemd/system ] || systemctl stop %1.service '%1@*.service' || : \
fi

# Restarts running services after an upgrade. They keep running while the files are replaced.
%define service_postun() \
if [ -d /run/systemd/system ]; then \
    systemctl daemon-reload || : \
    [ "$1" -eq 0 ] || systemctl try-restart %1.service '%1@*.service' || : \
fi

%define program_files() \
%{_bindir}/%1 \
%{unitdir}/%{1}*.service \
%{_mandir}/man8/%{1}*.8* \
%{_datadir}/bash-completion/completions/%1 \
%{_datadir}/zsh/site-functions/_%1 \
%{_datadir}/fish/vendor_completions.d/%1.fish \
%%license %{_datadir}/licenses/%1

Name:           ceilometer-ha
Version:        0.9.0
Release:        1%{?dist}
Summary:        Compute-node health monitoring for OpenStack/KVM high availability
# Each program's package lists its statically linked crates and their licenses.
License:        Apache-2.0

%description
ceilometer-ha detects within seconds that a compute node of an OpenStack/KVM
cloud has lost its storage.

%package common
Summary:        Compute-node high availability: configuration and documentation
BuildArch:      noarch
# The units load optional credentials from /etc/credstore.
Requires:       systemd >= 252
Requires(pre):  systemd
Provides:       user(ceilometer-ha) group(ceilometer-ha)
Suggests:       curl logrotate pacemaker

%description common
The files that all ceilometer-ha programs share: the configuration, the service
user, sysctl settings, Pacemaker resource agents and the manual.

%package -n ceilometer-polling-ha
Summary:        Compute-node high availability: agent
# The crates virt and virt-sys are linked statically. THIRD-PARTY-LICENSES has their license.
License:        Apache-2.0 AND LGPL-2.1-only
Requires:       %{name}-common = %{version}-%{release}
Recommends:     cyrus-sasl-md5 cyrus-sasl-scram
Suggests:       ipmitool

%description -n ceilometer-polling-ha
Runs on each compute node. It probes the storage gateways, monitors instances
through libvirt, and sends signed readings to the collectors.

%package -n ceilometer-collector-ha
Summary:        Compute-node high availability: collector
Requires:       %{name}-common = %{version}-%{release}
# From EPEL. Without it the loader logs a warning and the collector uses glibc's allocator.
Recommends:     jemalloc

%description -n ceilometer-collector-ha
Runs on a controller. It receives signed readings over UDP and RabbitMQ, and
stores each node's history and current state in MySQL, MariaDB or SQLite.

%package observer
Summary:        Compute-node high availability: external probes
BuildArch:      noarch
Requires:       ceilometer-collector-ha = %{version}-%{release}
Requires:       ceilometer-polling-ha = %{version}-%{release}

%description observer
Makes the agent on a controller ping the compute nodes instead of monitoring
its own host, which distinguishes a dead node from a dead agent.

%package -n compute-ha
Summary:        Compute-node high availability: dashboard and command-line tool
Requires:       %{name}-common = %{version}-%{release}

%description -n compute-ha
Shows the storage connectivity of each compute node in a terminal or a browser,
queries history, diagnoses controllers, and manages host keys.

%package -n compute-ha-decider
Summary:        Compute-node high availability: fencing and evacuation
BuildArch:      noarch
Requires:       compute-ha = %{version}-%{release}
Requires(pre):  systemd %{name}-common
Provides:       user(compute-ha-decider) group(compute-ha-decider)
Recommends:     fence-agents-ipmilan fence-agents-redfish ipmitool
Suggests:       ceph-common

%description -n compute-ha-decider
Runs "compute-ha decide" on a controller, as a user of its own. The decider
powers off a failed compute node and has Nova evacuate its instances. Until it
is configured to act, it only records what it would have done.

%install
cd "%{_sourcedir}"
root="%{buildroot}"
install -D -m 644 -t "$root%{_sysconfdir}/ceilometer" ceilometer_ha.conf pipeline_ha.yaml
install -D -m 644 %{name}-common.logrotate "$root%{_sysconfdir}/logrotate.d/%{name}"
install -D -m 644 %{name}-common.sysusers "$root/usr/lib/sysusers.d/%{name}.conf"
install -D -m 644 -t "$root/usr/lib/sysctl.d" 20-%{name}.conf
install -D -m 644 -t "$root%{_datadir}/%{name}/tmpfiles.d" ceilometer-polling-ha.conf
install -D -m 755 -t "$root/usr/lib/ocf/resource.d/%{name}" ocf/*
install -D -m 644 -t "$root%{unitdir}" systemd/*.service systemd/*.socket
install -D -m 644 -t "$root%{_sysconfdir}/ceilometer" observer/ha_observer.conf
install -D -m 644 -t "$root%{unitdir}/ceilometer-polling-ha.service.d" observer/10-observer.conf
install -d "$root%{_sysconfdir}/ceilometer/decider"
install -D -m 644 compute-ha-decider.sysusers "$root/usr/lib/sysusers.d/compute-ha-decider.conf"
install -D -m 644 -t "$root%{unitdir}/ceilometer-collector-ha.service.d" decider/10-decider.conf
install -D -m 644 -t "$root%{_datadir}/doc/compute-ha-decider/examples" fence_devices.yaml *-policy.yaml
install -D -m 644 -t "$root%{_mandir}/man5" manuals/*.5
install -D -m 644 -t "$root%{_mandir}/man8" manuals/*.8
gzip -9nr "$root%{_mandir}"
install -D -m 644 -t "$root%{_datadir}/licenses/%{name}-common" LICENSE
find ./*.md docs -type f -exec install -D -m 644 {} "$root%{_datadir}/doc/%{name}-common/{}" ';'
for program in ceilometer-polling-ha ceilometer-collector-ha compute-ha; do
    install -D -m 755 --strip -t "$root%{_bindir}" programs/$program
    install -D -m 644 manuals/$program.bash "$root%{_datadir}/bash-completion/completions/$program"
    install -D -m 644 -t "$root%{_datadir}/zsh/site-functions" manuals/_$program
    install -D -m 644 -t "$root%{_datadir}/fish/vendor_completions.d" manuals/$program.fish
    install -D -m 644 -t "$root%{_datadir}/licenses/$program" bills/$program/*
done

%pre common
# The group must exist before the configuration file is unpacked.
systemd-sysusers --replace=/usr/lib/sysusers.d/%{name}.conf - <<'END'
%(cat "%{_sourcedir}/%{name}-common.sysusers")
END

%post common
if [ "$1" -eq 1 ] && [ -d /run/systemd/system ]; then
    /usr/lib/systemd/systemd-sysctl --prefix=net.core.rmem_max --prefix=net.ipv4.ping_group_range || :
fi

%pre -n ceilometer-polling-ha
# Releases up to 0.8 had the boot safeguard in the package. A host keeps it until the playbook or its operator decides.
rules=tmpfiles.d/ceilometer-polling-ha.conf
if [ -e /usr/lib/$rules ] && [ ! -e /etc/$rules ]; then
    install -D -m 644 /usr/lib/$rules /etc/$rules
fi

%post -n ceilometer-polling-ha
%service_post ceilometer-polling-ha

%preun -n ceilometer-polling-ha
%service_preun ceilometer-polling-ha
if [ "$1" -eq 0 ]; then
    systemctl --no-reload disable %{name}-libvirt.socket || :
    [ ! -d /run/systemd/system ] || systemctl stop %{name}-libvirt.socket || :
fi

%postun -n ceilometer-polling-ha
%service_postun ceilometer-polling-ha

%post -n ceilometer-collector-ha
%service_post ceilometer-collector-ha

%preun -n ceilometer-collector-ha
%service_preun ceilometer-collector-ha

%postun -n ceilometer-collector-ha
%service_postun ceilometer-collector-ha

%post observer
if [ "$1" -eq 1 ] && [ -d /run/systemd/system ]; then
    systemctl daemon-reload || :
    systemctl try-restart ceilometer-polling-ha.service || :
fi

%postun observer
[ ! -d /run/systemd/system ] || systemctl daemon-reload || :

%post -n compute-ha
%service_post compute-ha

%preun -n compute-ha
%service_preun compute-ha

%postun -n compute-ha
%service_postun compute-ha

%pre -n compute-ha-decider
systemd-sysusers --replace=/usr/lib/sysusers.d/compute-ha-decider.conf - <<'END'
%(cat "%{_sourcedir}/compute-ha-decider.sysusers")
END

%post -n compute-ha-decider
%service_post compute-ha-decider

%preun -n compute-ha-decider
%service_preun compute-ha-decider

%postun -n compute-ha-decider
%service_postun compute-ha-decider

%files common
%config(noreplace) %attr(0640, root, ceilometer-ha) %{_sysconfdir}/ceilometer/ceilometer_ha.conf
%config(noreplace) %{_sysconfdir}/ceilometer/pipeline_ha.yaml
%config(noreplace) %{_sysconfdir}/logrotate.d/%{name}
/usr/lib/sysusers.d/%{name}.conf
/usr/lib/sysctl.d/20-%{name}.conf
/usr/lib/ocf/resource.d/%{name}
%{_mandir}/man5/ceilometer_ha.conf.5*
%doc %{_datadir}/doc/%{name}-common
%license %{_datadir}/licenses/%{name}-common

%files -n ceilometer-polling-ha
%program_files ceilometer-polling-ha
%{unitdir}/%{name}-libvirt.*
%{_datadir}/%{name}

%files -n ceilometer-collector-ha
%program_files ceilometer-collector-ha

%files observer
%config(noreplace) %{_sysconfdir}/ceilometer/ha_observer.conf
%{unitdir}/ceilometer-polling-ha.service.d

%files -n compute-ha
%program_files compute-ha
%exclude %{unitdir}/compute-ha-decider.service

%files -n compute-ha-decider
%dir %attr(0750, root, compute-ha-decider) %{_sysconfdir}/ceilometer/decider
/usr/lib/sysusers.d/compute-ha-decider.conf
%{unitdir}/compute-ha-decider.service
%{unitdir}/ceilometer-collector-ha.service.d
%doc %{_datadir}/doc/compute-ha-decider

%changelog
* Sat Jan 09 2027 ceilometer-ha maintainers <maintainers@ceilometer-ha.invalid> - 0.9.0-1
- New upstream release.

* Tue Jan 05 2027 ceilometer-ha maintainers <maintainers@ceilometer-ha.invalid> - 0.8.0-1
- New upstream release.

* Sat Jan 02 2027 ceilometer-ha maintainers <maintainers@ceilometer-ha.invalid> - 0.7.0-1
- New upstream release.

* Thu Dec 31 2026 ceilometer-ha maintainers <maintainers@ceilometer-ha.invalid> - 0.6.0-1
- New upstream release.

* Wed Dec 30 2026 ceilometer-ha maintainers <maintainers@ceilometer-ha.invalid> - 0.5.0-1
- New upstream release.

* Sun Dec 27 2026 ceilometer-ha maintainers <maintainers@ceilometer-ha.invalid> - 0.4.0-1
- New upstream release.

* Fri Dec 25 2026 ceilometer-ha maintainers <maintainers@ceilometer-ha.invalid> - 0.1.0-2
- First RPM packages. See CHANGELOG.md for the changes in each release.
