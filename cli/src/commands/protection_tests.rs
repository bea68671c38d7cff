//! Options and manifests that protect VMs, against a controller that answers as each test prescribes.

use berth_proto::v1;
use berth_proto::v1::Protection::{Disposable, Off, On};
use tonic::Code;

use super::testing::{Step, answer, error, run_line, run_with_text, unknown};

fn meta(name: &str) -> v1::Meta {
    v1::Meta { project: "default".into(), name: name.into(), uid: name.into(), revision: 7, ..v1::Meta::default() }
}

/// The call by which the command finds out whether the controller knows failover.
fn support() -> Step {
    let spec = Some(v1::ClusterMobilitySpec::default());
    answer("GetClusterMobility", &v1::ClusterMobilityAnswer { spec, ..Default::default() })
}

fn vm(method: &'static str, protection: v1::Protection) -> Step {
    let spec = v1::VmSpec {
        image: "x".into(),
        performance: v1::Performance::High.into(),
        run_strategy: v1::RunStrategy::Always.into(),
        mobility: Some(v1::VmMobility { protection: protection.into(), ..Default::default() }),
        ..Default::default()
    };
    let vm = v1::Vm { meta: Some(meta("web")), spec: Some(spec), ..v1::Vm::default() };
    answer(method, &v1::VmAnswer { vm: Some(vm), ..Default::default() })
}

fn project(method: &'static str, protection: v1::Protection) -> Step {
    let project = v1::Project { meta: Some(meta("shop")), default_protection: protection.into(), ..Default::default() };
    answer(method, &v1::ProjectAnswer { project: Some(project), ..Default::default() })
}

fn preference(method: &'static str) -> Step {
    let preference = v1::Preference { meta: Some(meta("ha")), protection: On.into(), ..Default::default() };
    answer(method, &v1::PreferenceAnswer { preference: Some(preference), ..Default::default() })
}

fn pool(method: &'static str) -> Step {
    let (kind, devices, witness_lun) = ("block".into(), vec!["a".into(), "b".into()], "a".into());
    let spec = Some(v1::StoragePoolSpec { kind, devices, witness_lun, ..Default::default() });
    let pool = v1::StoragePool { meta: Some(meta("san")), spec, ..Default::default() };
    answer(method, &v1::PoolAnswer { pool: Some(pool), ..Default::default() })
}

fn manifest(kind: &str, name: &str, fields: &str) -> String {
    format!("{{ apiVersion: berth/v1, kind: {kind}, metadata: {{ name: {name} }}, {fields} }}")
}

#[tokio::test]
async fn protection_of_a_vm_survives_its_export() {
    let run =
        run_line("vm create web --image x --no-wait --protection off", vec![support(), vm("CreateVm", Off)]).await;
    assert_eq!(run.request::<v1::CreateVmRequest>(1).spec.unwrap().mobility.unwrap().protection(), Off);
    let run = run_line("vm update web --protection on -o yaml", vec![support(), vm("UpdateVm", On)]).await;
    assert_eq!(run.request::<v1::UpdateVmRequest>(1).fields, ["mobility.protection"]);
    let imported = crate::read_manifest("web.yaml", &run.stdout).unwrap().remove(0).spec.unwrap();
    assert_eq!(imported.mobility.unwrap().protection(), On);
}

#[tokio::test]
async fn apply_ends_a_protection_before_it_attaches() {
    let text = manifest("VirtualMachine", "web", "spec: { image: x, protection: off, disks: [{ name: scratch }] }");
    let steps = vec![vm("GetVm", On), support(), vm("UpdateVm", Off), vm("AttachDisk", Off), vm("UpdateVm", Off)];
    let run = run_with_text("apply -f FILE", &text, steps).await;
    assert_eq!(run.request::<v1::UpdateVmRequest>(2).fields, ["mobility.protection"]);
    assert!(run.stdout.contains("spec.protection: on -> off"), "{}", run.transcript());
}

#[tokio::test]
async fn default_of_a_project_is_sent_if_it_differs() {
    let steps = vec![support(), project("CreateProject", On)];
    let run = run_line("project create shop --default-protection on", steps).await;
    assert_eq!(run.request::<v1::CreateProjectRequest>(1).default_protection(), On);
    let steps = vec![support(), project("UpdateProject", Disposable)];
    let run = run_line("project update shop --default-protection disposable -o yaml", steps).await;
    assert_eq!(run.request::<v1::UpdateProjectRequest>(1).default_protection(), Disposable);
    let same = run_with_text("apply -f FILE", &run.stdout, vec![project("GetProject", Disposable)]).await;
    assert_eq!(same.stdout, "unchanged Project shop\n");
    let steps = vec![project("GetProject", On), support(), project("UpdateProject", Off)];
    let run = run_with_text("apply -f FILE", &manifest("Project", "shop", "defaultProtection: off"), steps).await;
    assert_eq!(run.request::<v1::UpdateProjectRequest>(2).default_protection(), Off);
    assert_eq!(run.stdout, "updated Project shop (defaultProtection: on -> off)\n");
}

#[tokio::test]
async fn protection_of_a_preference_cannot_change() {
    let run =
        run_line("preference create ha --protection on -o yaml", vec![support(), preference("CreatePreference")]).await;
    assert_eq!(run.request::<v1::CreatePreferenceRequest>(1).protection(), On);
    let steps = vec![error("GetPreference", Code::NotFound, "BE-2002"), support(), preference("CreatePreference")];
    let applied = run_with_text("apply -f FILE", &run.stdout, steps).await;
    assert_eq!(applied.request::<v1::CreatePreferenceRequest>(2).protection(), On);
    let text = manifest("Preference", "ha", "spec: { protection: off }");
    let transcript = run_with_text("apply -f FILE", &text, vec![preference("GetPreference")]).await.transcript();
    assert!(transcript.contains("cannot be changed: spec.protection: on -> off"), "{transcript}");
}

#[tokio::test]
async fn witness_of_a_pool_is_set_shown_and_removed() {
    let line = "pool create san --kind block --device a --witness a --no-wait";
    let run = run_line(line, vec![support(), pool("CreatePool")]).await;
    assert_eq!(run.request::<v1::CreatePoolRequest>(1).spec.unwrap().witness_lun, "a");
    assert!(run_line("pool show san", vec![pool("GetPool")]).await.stdout.contains("Witness:     a\n"));
    let misplaced = run_line("pool create nfs --kind shared-directory --path /mnt --witness a", vec![]).await;
    assert!(misplaced.transcript().contains("takes no --witness"));
    for (option, witness) in [("--witness b", "b"), ("--no-witness", "")] {
        let run = run_line(&format!("pool update san {option}"), vec![support(), pool("UpdatePool")]).await;
        assert_eq!(run.request::<v1::UpdatePoolRequest>(1).witness_lun.unwrap(), witness);
        let text = manifest("Pool", "san", &format!("spec: {{ kind: block, devices: [a, b], witness: '{witness}' }}"));
        let run = run_with_text("apply -f FILE", &text, vec![support(), pool("GetPool"), pool("UpdatePool")]).await;
        assert_eq!(run.request::<v1::UpdatePoolRequest>(2).witness_lun.unwrap(), witness);
    }
    let text = manifest("Pool", "san", "spec: { kind: block, devices: [a, b], witness: /dev/disk/by-id/a }");
    assert_eq!(
        run_with_text("apply -f FILE", &text, vec![support(), pool("GetPool")]).await.stdout,
        "unchanged Pool san\n"
    );
}

#[tokio::test]
async fn protection_is_not_sent_to_release_0_2() {
    for command in [
        "vm create web --image x --protection on",
        "vm update web --protection on",
        "preference create ha --tpm --protection on",
        "project create shop --default-protection on",
        "project update shop --default-protection on",
        "pool create san --kind block --device a --witness a",
        "pool update san --no-witness",
    ] {
        let transcript = run_line(command, vec![unknown("GetClusterMobility")]).await.transcript();
        assert!(transcript.contains("BE-5062") && transcript.ends_with("[exit 1]\n"), "{command}: {transcript}");
    }
}
