//! Devices, CDs and volumes with files.

use berth_model::Bytes;
use berth_model::testing::vm_spec;
use berth_model::vm::{
    BootDevice, ClockOffset, Guest, Hardware, NicModel, RunStrategy, TabletBus, VideoModel, VmSpec, WatchdogAction,
};
use berth_model::volume::DiskBus;
use berth_state::testing::{create_image_command, create_vm_command, with_changed_vm};

use super::*;

fn template(spec: &Value) -> Value {
    json!({"spec": {"template": {"spec": spec}}})
}

fn vm_with(spec: &Value) -> Value {
    let mut object = vm("web");
    json_patch::merge(&mut object, &template(spec));
    object
}

fn devices(devices: &Value) -> Value {
    json!({"domain": {"devices": devices}})
}

fn container_disk(name: &str, image: &str) -> Value {
    json!({"name": name, "containerDisk": {"image": format!("berth.dev/images/{image}")}})
}

fn all_hardware() -> Hardware {
    Hardware {
        boot_bus: DiskBus::Sata,
        boot_serial: Some("ROOT-456789012345678".into()),
        boot_order: vec![BootDevice::Cd1, BootDevice::Disk],
        nic_model: NicModel::E1000e,
        generation_id: true,
        watchdog: Some(WatchdogAction::Poweroff),
        clock: Some(ClockOffset::Utc),
        hyperv: ["vpindex", "synic", "stimer"].map(String::from).into(),
        tablet: Some(TabletBus::Usb),
        video: VideoModel::Virtio,
        iothread_per_disk: true,
        realtime: false,
        time_zone: None,
        write_through: false,
        boot_limits: berth_model::volume::IoLimits::default(),
    }
}

impl Test {
    async fn creation_warnings(&self, object: &Value) -> Vec<String> {
        let line = format!("POST {VMS}?fieldValidation=Strict");
        let response =
            self.inner.request(Some(self.client.clone()), &line, object.to_string().as_bytes()).await.unwrap();
        assert_eq!(response.status(), 201, "{:?}", response.into_body().collect().await.unwrap().to_bytes());
        self.settle().await;
        response.headers().get_all("Warning").iter().map(|warning| warning.to_str().unwrap().to_owned()).collect()
    }

    fn file_disks(&self) -> Vec<berth_model::session::FileDisk> {
        let vm = self.only_vm();
        let sealed = self
            .inner
            .controller
            .control
            .seal()
            .open(vm.spec.user_data.as_ref().unwrap(), vm.meta.uid.as_str().as_bytes());
        berth_state::record::decode_seed_data(sealed.unwrap()).file_disks
    }

    fn cd_names(&self) -> Vec<String> {
        let guest = self.only_vm().spec.guest;
        guest.drives().into_iter().map(|cd| cd.map_or_default(|image| image.name.to_string())).collect()
    }
}

#[tokio::test(start_paused = true)]
async fn guest_without_virtio_is_installed_on_a_blank_disk() {
    let test = Test::with(World::with_migrating_hosts());
    let mut sent = vm_with(&json!({
        "domain": {
            "memory": {"guest": "64M"},
            "ioThreadsPolicy": "auto",
            "clock": {"utc": {}, "timer": {"hpet": {"present": false}, "hyperv": {}, "pit": {"tickPolicy": "delay"}}},
            "features": {"hyperv": {"vpindex": {}, "synic": {}, "synictimer": {"direct": {}}, "ipi": {"enabled": false}}},
            "devices": {
                "disks": [
                    {"name": "setup", "bootOrder": 1, "cdrom": {}},
                    {"name": "spare", "cdrom": {}},
                    {"name": "root", "bootOrder": 2, "serial": "ROOT-456789012345678901", "disk": {"bus": "sata"}},
                    {"name": "scratch", "serial": "SCRATCH", "disk": {"bus": "sata"}},
                ],
                "interfaces": [{"name": "default", "model": "e1000e"}],
                "watchdog": {"name": "dog", "i6300esb": {"action": "poweroff"}},
                "autoattachInputDevice": true,
                "video": {"type": "virtio"},
            },
        },
        "networks": [{"name": "default", "pod": {}}],
        "volumes": [
            container_disk("setup", "tiny"),
            {"name": "root", "dataVolume": {"name": "root"}},
            {"name": "scratch", "emptyDisk": {"capacity": "32Mi"}},
        ],
    }));
    let blank = json!({"source": {"blank": {}}, "storage": {"resources": {"requests": {"storage": "64Mi"}}}});
    sent["spec"]["dataVolumeTemplates"] = json!([{"metadata": {"name": "root"}, "spec": blank}]);
    sent["spec"]["template"]["metadata"] = json!({"annotations": {"berth.dev/generation-id": "true"}});
    assert_eq!(test.creation_warnings(&sent).await, [""; 0]);
    let spec = test.only_vm().spec;
    assert_eq!((spec.boot_image(), spec.disk_size, spec.memory), (None, Bytes::mib(64), Bytes::mib(64)));
    assert_eq!((&spec.guest.hardware, test.cd_names()), (&all_hardware(), vec!["tiny".into(), String::new()]));
    let [scratch] = &spec.disks[..] else { panic!("{spec:?}") };
    assert_eq!(
        (scratch.bus, scratch.serial.as_deref(), scratch.spec.size),
        (DiskBus::Sata, Some("SCRATCH"), Bytes::mib(32))
    );
    assert_eq!(test.get(&format!("{VMS}/web")).await["spec"], sent["spec"]);
    test.delete(&format!("{VMS}/web")).await;
    test.settle().await;
    assert_eq!(test.cluster().volumes.len(), 0);
}

#[tokio::test(start_paused = true)]
async fn running_vm_changes_its_cd_but_not_its_devices() {
    let mut world = World::with_migrating_hosts();
    world.apply_ok(create_image_command("drivers", 7));
    let guest = Guest::defaults().with_drives(vec![None]);
    let machine = berth_state::testing::migration::running_machine();
    world.add_running_vm(1, VmSpec { guest, machine, ..vm_spec(1, Bytes::mib(128)) }, 1);
    let (test, path) = (Test::with(world), format!("{VMS}/vm-1"));
    let needs_restart = |vm: &Value| vm["status"]["conditions"].to_string().contains("RestartRequired");
    let boot = container_disk("boot", "tiny");
    let shown = test.merge(&path, &template(&json!({"volumes": [boot, container_disk("cd.1", "drivers")]}))).await;
    assert_eq!((test.cd_names(), needs_restart(&shown)), (vec!["drivers".into()], false));
    let shown = test.merge(&path, &template(&devices(&json!({"video": {"type": "bochs"}})))).await;
    assert_eq!((test.only_vm().spec.guest.hardware, needs_restart(&shown)), (Hardware::default(), true));
    test.merge(&path, &template(&json!({"volumes": [boot]}))).await;
    assert_eq!(test.cd_names(), [""]);
    let volumes = json!([boot, {"name": "more", "emptyDisk": {"capacity": "1Mi"}}]);
    let disks = json!([{"name": "boot"}, {"name": "cd.1", "cdrom": {}}, {"name": "more", "disk": {"bus": "sata"}}]);
    test.merge(&path, &template(&json!({"volumes": volumes, "domain": {"devices": {"disks": disks}}}))).await;
    test.settle().await;
    assert_eq!(test.only_vm().spec.disks, []);
}

#[tokio::test(start_paused = true)]
async fn write_keeps_the_hardware_of_the_other_api() {
    let test = Test::with(World::with_migrating_hosts());
    let base = vm_spec(1, Bytes::mib(128));
    let guest =
        Guest { hardware: all_hardware(), ..Guest::defaults() }.with_drives(vec![None, Some(base.image.clone())]);
    let nics = vec![berth_model::vm::NicSpec::in_default_network()];
    test.apply(create_vm_command(1, VmSpec { guest: guest.clone(), nics, run: RunStrategy::Halted, ..base }));
    test.merge(&format!("{VMS}/vm-1"), &template(&devices(&json!({"video": {"type": "bochs"}})))).await;
    test.settle().await;
    let hardware = Hardware { video: VideoModel::Bochs, ..all_hardware() };
    assert_eq!(test.only_vm().spec.guest, Guest { hardware, ..guest });
}

#[tokio::test(start_paused = true)]
async fn vm_waits_for_the_files_of_its_volumes() {
    let test = Test::with(World::with_migrating_hosts());
    let volumes = json!([
        container_disk("root", "tiny"),
        {"name": "settings", "configMap": {"name": "settings"}},
        {"name": "keys", "secret": {"secretName": "absent", "optional": true, "volumeLabel": "keys"}},
        {"name": "answers", "sysprep": {"secret": {"name": "answers"}}},
    ]);
    test.create(VMS, &vm_with(&json!({"volumes": volumes}))).await;
    let settings = json!({"metadata": {"name": "settings"}, "data": {"a.conf": "text"}, "binaryData": {"b": "AAE="}});
    test.create(CONFIG_MAPS, &settings).await;
    test.create(SECRETS, &json!({"metadata": {"name": "answers"}, "stringData": {"setup.ps1": "exit"}})).await;
    test.settle().await;
    assert!(test.get(&format!("{VMS}/web")).await["status"].to_string().contains("autounattend.xml"));
    test.merge(&format!("{SECRETS}/answers"), &json!({"stringData": {"Autounattend.xml": "<a/>"}})).await;
    test.settle().await;
    let disks = test.file_disks();
    let found: Vec<_> = disks.iter().map(|disk| (disk.label.as_str(), disk.is_cd, disk.files.len())).collect();
    assert_eq!(found, [("cfgdata", false, 2), ("keys", false, 0), ("unattendCD", true, 2)]);
    assert_eq!((&disks[0].files["a.conf"].0[..], &disks[0].files["b"].0[..]), (&b"text"[..], &[0, 1][..]));
    let change = template(&json!({"volumes": [container_disk("root", "tiny")]}));
    test.refused(422, &format!("PATCH {VMS}/web {MERGE}"), &change).await;
}

#[tokio::test(start_paused = true)]
async fn hardware_that_cannot_work_is_refused() {
    let test = Test::with(World::with_migrating_hosts());
    let with_volume = |volume: Value| json!({"volumes": [container_disk("root", "tiny"), volume]});
    for (spec, reason) in [
        (devices(&json!({"disks": [{"name": "root", "serial": "<a>"}]})), "letters"),
        (devices(&json!({"disks": [{"name": "root", "disk": {"bus": "usb"}}]})), "sata"),
        (devices(&json!({"disks": [{"name": "root"}, {"name": "root", "cdrom": {}}]})), "for itself"),
        (devices(&json!({"watchdog": {"i6300esb": {"action": "dump"}}})), "poweroff"),
        (devices(&json!({"useVirtioTransitional": true})), "sata"),
        (json!({"domain": {"features": {"hyperv": {"ipi": {}}}}}), "needs vpindex"),
        (json!({"domain": {"clock": {"timezone": "europe/oslo"}}}), "Europe/Oslo"),
        (json!({"domain": {"cpu": {"realtime": {}}}}), "realtime"),
        (json!({"domain": {"cpu": {"numa": {"guestMappingPassthrough": {}}}}}), "hugepages"),
        (with_volume(json!({"name": "a", "configMap": {"name": "a", "volumeLabel": "a b"}})), "label"),
        (with_volume(json!({"name": "a", "sysprep": {}})), "one Secret"),
        (
            json!({
                "volumes": [container_disk("root", "tiny"), {"name": "a", "configMap": {"name": "a"}}],
                "domain": {"devices": {"disks": [{"name": "a", "serial": "0123456789abcdefghjk"}]}},
            }),
            "UID of a volume",
        ),
        (with_volume(json!({"name": "a", "emptyDisk": {}})), "capacity"),
    ] {
        let status = test.refused(422, &format!("POST {VMS}"), &vm_with(&spec)).await;
        assert!(status["message"].as_str().unwrap().contains(reason), "{status}");
    }
}

#[tokio::test(start_paused = true)]
async fn guest_gets_no_token_of_a_service_account() {
    let test = Test::with(World::with_migrating_hosts());
    test.create("/api/v1/namespaces/default/serviceaccounts", &json!({"metadata": {"name": "robot"}})).await;
    let metadata = json!({"name": "token", "annotations": {"kubernetes.io/service-account.name": "robot"}});
    test.create(SECRETS, &json!({"metadata": metadata, "type": "kubernetes.io/service-account-token"})).await;
    let (root, secret) = (container_disk("root", "tiny"), json!({"secret": {"secretName": "token"}}));
    for spec in [
        json!({"volumes": [root, {"name": "a", "secret": secret["secret"]}]}),
        json!({
            "volumes": [root, {"name": "seed", "cloudInitNoCloud": {"userData": "#cloud-config"}}],
            "accessCredentials": [{"sshPublicKey": {"source": secret, "propagationMethod": {"noCloud": {}}}}],
        }),
    ] {
        let status = test.refused(422, &format!("POST {VMS}"), &vm_with(&spec)).await;
        assert!(status["message"].as_str().unwrap().contains("ServiceAccount"), "{status}");
    }
}

#[tokio::test(start_paused = true)]
async fn fixed_settings_cause_warnings() {
    let test = Test::with(World::with_migrating_hosts());
    let domain = json!({"features": {"acpi": {"enabled": false}}, "clock": {"timer": {"hpet": {}}}});
    let warnings = test.creation_warnings(&vm_with(&json!({"domain": domain}))).await;
    assert!(matches!(&warnings[..], [acpi, hpet] if acpi.contains("acpi") && hpet.contains("hpet")), "{warnings:?}");
}

#[tokio::test(start_paused = true)]
async fn likely_mistakes_cause_warnings() {
    let test = Test::with(World::with_migrating_hosts());
    let disks = json!([{"name": "root", "bootOrder": 1}, {"name": "cd", "bootOrder": 1, "cdrom": {}}]);
    let volumes = [container_disk("root", "tiny"), container_disk("cd", "tiny")];
    let mut object = vm_with(&json!({"domain": {"devices": {"disks": disks}}, "volumes": volumes}));
    let spec = json!({"source": {"blank": {}}, "storage": {"resources": {"requests": {"storage": 64}}}});
    object["spec"]["dataVolumeTemplates"] = json!([{"metadata": {"name": "data"}, "spec": spec}]);
    let warnings = test.creation_warnings(&object).await.concat();
    assert!(warnings.contains("have the bootOrder 1") && warnings.contains("only 64 bytes"), "{warnings}");
}

#[tokio::test(start_paused = true)]
async fn cluster_version_2_accepts_what_it_did_before() {
    let test = Test::with(World::with_version(2));
    let root =
        |bus: &str| vm_with(&devices(&json!({"disks": [{"name": "root", "serial": "A", "disk": {"bus": bus}}]})));
    test.refused(422, &format!("POST {VMS}"), &root("sata")).await;
    assert_eq!(test.creation_warnings(&root("scsi")).await.len(), 1);
    assert!(!test.only_vm().spec.needs_hardware_support());
}

#[tokio::test(start_paused = true)]
async fn token_of_a_guest_ends_with_its_vm() {
    let test = Test::with(World::with_migrating_hosts());
    test.create("/api/v1/namespaces/default/serviceaccounts", &json!({"metadata": {"name": "robot"}})).await;
    let mut spec = devices(&json!({"filesystems": [{"name": "api", "virtiofs": {}}]}));
    spec["volumes"] =
        json!([container_disk("root", "tiny"), {"name": "api", "serviceAccount": {"serviceAccountName": "robot"}}]);
    assert_eq!(test.creation_warnings(&vm_with(&spec)).await, [""; 0]);
    let disk = test.file_disks().remove(0);
    assert_eq!((disk.label.as_str(), test.only_vm().spec.guest.shares), ("api", vec![0]));
    let token = std::str::from_utf8(&disk.files["token"].0).unwrap();
    assert!(test.inner.api.service_account(token, String::new()).await.unwrap().is_some());
    let ending =
        with_changed_vm(&test.cluster(), test.only_vm().uid(), |vm| vm.meta.deleted_at = Some(vm.meta.created_at));
    assert!(Test::without_leader(&ending).inner.api.service_account(token, String::new()).await.unwrap().is_none());
    test.delete(&format!("{VMS}/web")).await;
    test.settle().await;
    assert!(test.inner.api.service_account(token, String::new()).await.unwrap().is_none());
}
