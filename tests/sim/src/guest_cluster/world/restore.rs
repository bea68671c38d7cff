//! A restore of the controllers from a backup, while the hosts and their guests go on.

use berth_model::Incarnation;
use berth_model::host::Orphan;
use berth_model::network::NicOptions;
use berth_model::session::{DesiredNic, PlacedVm, Report, VmReport};
use berth_model::testing::{host_uid, observed};
use berth_model::vm::{DomainState, Nic, Vm};
use berth_state::restore::start_next_incarnation;
use berth_state::testing::report_host_command;
use berth_state::{Body, Cluster, Precondition};

use super::{HOSTS, Simulation, first_report, new_leader};

impl Simulation {
    pub fn backup(&self) -> Cluster {
        self.state.clone()
    }

    /// VMs that are newer than the backup become orphans, and those that were deleted since boot again from new disks.
    pub fn restore(&mut self, backup: &Cluster) -> Result<(), String> {
        let restored = start_next_incarnation(backup, self.services.wall_clock, 1, Incarnation::default());
        let lost = std::mem::replace(&mut self.state, restored);
        (self.leader, self.requests) = (new_leader(&self.port, self.now), Vec::new());
        for number in (1..=HOSTS).filter(|number| !self.outages.contains_key(number)).collect::<Vec<_>>() {
            let (host, mut report, mut orphan_placements) = (host_uid(number.into()), first_report(), Vec::new());
            for vm in lost.vms_on(host) {
                if let Some(assignment) = self.state.vms.get(&vm.uid()).and_then(|known| known.assignment.as_ref()) {
                    report.vms.push((vm.uid(), VmReport::Seen(observed(assignment.epoch, DomainState::Running))));
                    continue;
                }
                let name = format!("{}/{}", vm.meta.project, vm.meta.name);
                report.orphans.get_or_insert_default().push(Orphan::new(vm.uid(), name, true));
                orphan_placements.extend(placement(&lost, vm));
                self.port.model().machines.entry(vm.uid()).and_modify(|own| own.is_deleted = true);
            }
            self.command(report_host_command(number, report))?;
            self.command(Body::NoteHoldings { host, orphan_placements })?;
        }
        Ok(())
    }

    /// As an operator does.
    pub fn adopt_orphans(&mut self) -> Result<(), String> {
        for number in 1..=HOSTS {
            let host = host_uid(number.into());
            for Orphan { vm, .. } in self.state.hosts[&host].orphans.clone() {
                self.command(Body::AdoptOrphan { host, vm, expect: Precondition::default() })?;
                self.port.model().machines.entry(vm).and_modify(|own| own.is_deleted = false);
                let epoch = self.state.vms[&vm].assignment.as_ref().ok_or("an adopted VM has no host")?.epoch;
                let vms = vec![(vm, VmReport::Seen(observed(epoch, DomainState::Running)))];
                self.command(report_host_command(number, Report { number: 2, vms, ..Report::default() }))?;
            }
            let report = Report { number: 2, orphans: Some(Vec::new()), ..Report::default() };
            self.command(report_host_command(number, report))?;
        }
        Ok(())
    }
}

/// What its host remembers of a VM.
fn placement(state: &Cluster, vm: &Vm) -> Option<PlacedVm> {
    let spec = vm.spec.clone();
    let nic = |nic: &Nic| {
        let network = state.networks.get(&nic.network)?.to_host_network();
        Some(DesiredNic { index: nic.index, address: nic.address, network, options: NicOptions::default() })
    };
    Some(PlacedVm {
        vm: vm.uid(),
        project: vm.meta.project.clone(),
        name: vm.meta.name.clone(),
        cpus: spec.cpus,
        memory: spec.memory,
        performance: spec.performance,
        tuning: spec.tuning,
        guest: spec.guest,
        devices: spec.devices,
        image_name: spec.image.name,
        image: spec.image.sha256,
        disk_size: spec.disk_size,
        disks: spec.disks,
        run: spec.run,
        resources: vm.assignment.as_ref()?.resources.clone(),
        restart_count: vm.restart_count,
        nics: vm.nics.iter().filter_map(nic).collect(),
        dns: spec.dns,
        machine: spec.machine,
    })
}
