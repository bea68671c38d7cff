//! The flow of kube-rs. Its watcher gets the first state as a streaming list: a watch with `sendInitialEvents`.

use std::error::Error;
use std::{env, fs};

use futures::TryStreamExt as _;
use k8s_openapi::api::core::v1::{ConfigMap, Node};
use kube::api::{DeleteParams, DynamicObject, GroupVersionKind, ListParams, Patch, PatchParams, PostParams};
use kube::config::{KubeConfigOptions, Kubeconfig};
use kube::runtime::watcher::{self, Event, watcher};
use kube::{Api, Client, Config, ResourceExt as _, discovery};
use serde_json::json;

type Result<T> = std::result::Result<T, Box<dyn Error>>;

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    let file = Kubeconfig::read_from(env::var("KUBECONFIG")?)?;
    let client = Client::try_from(Config::from_custom_kubeconfig(file, &KubeConfigOptions::default()).await?)?;
    assert!(!Api::<Node>::all(client.clone()).list(&ListParams::default()).await?.items.is_empty());
    apply_config_map(Api::default_namespaced(client.clone())).await?;
    let kind = GroupVersionKind::gvk("kubevirt.io", "v1", "VirtualMachine");
    let (resource, _) = discovery::pinned_kind(&client, &kind).await?;
    watch_vms(Api::default_namespaced_with(client, &resource)).await
}

async fn apply_config_map(maps: Api<ConfigMap>) -> Result<()> {
    let with = |value| {
        Patch::Apply(
            json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "settings"}, "data": {"key": value}}),
        )
    };
    maps.patch("settings", &PatchParams::apply("first"), &with("1")).await?;
    assert_eq!(code(maps.patch("settings", &PatchParams::apply("second"), &with("2")).await), Some(409));
    maps.patch("settings", &PatchParams::apply("second").force(), &with("2")).await?;
    assert_eq!(maps.get("settings").await?.data.unwrap_or_default()["key"], "2");
    assert_eq!(maps.list_metadata(&ListParams::default()).await?.items.len(), 1);
    maps.delete("settings", &DeleteParams::default()).await?;
    assert!(maps.get_opt("settings").await?.is_none());
    Ok(())
}

async fn watch_vms(vms: Api<DynamicObject>) -> Result<()> {
    let mut manifest: DynamicObject = serde_json::from_str(&fs::read_to_string(env::var("VM_MANIFEST")?)?)?;
    let created = vms.create(&PostParams::default(), &manifest).await?;
    manifest.metadata.name = Some("db".to_owned());
    vms.create(&PostParams::default(), &manifest).await?;

    let mut events = Box::pin(watcher(vms.clone(), watcher::Config::default().streaming_lists()));
    let mut initial = Vec::new();
    loop {
        match events.try_next().await?.ok_or("the watcher has ended")? {
            Event::Init => {}
            Event::InitApply(vm) => initial.push(vm.name_any()),
            Event::InitDone => break,
            event @ (Event::Apply(_) | Event::Delete(_)) => panic!("{event:?} before the end of the list"),
        }
    }
    assert_eq!(initial, ["db", "web"]);

    let label = Patch::Merge(json!({"metadata": {"labels": {"tier": "front"}}}));
    vms.patch("web", &PatchParams::default(), &label).await?;
    assert_eq!(code(vms.replace("web", &PostParams::default(), &created).await), Some(409));
    vms.delete_collection(&DeleteParams::default(), &ListParams::default().labels("app=web")).await?;
    let (mut is_label_seen, mut deleted) = (false, Vec::new());
    while deleted.len() < initial.len() {
        match events.try_next().await?.ok_or("the watcher has ended")? {
            Event::Apply(vm) => is_label_seen |= vm.labels().contains_key("tier"),
            Event::Delete(vm) => deleted.push(vm.name_any()),
            Event::Init | Event::InitApply(_) | Event::InitDone => panic!("the watcher lists again"),
        }
    }
    deleted.sort();
    assert_eq!((is_label_seen, deleted), (true, initial));
    Ok(())
}

/// The code of the `Status` with which a request was refused.
fn code<T>(result: kube::Result<T>) -> Option<u16> {
    if let Err(kube::Error::Api(status)) = result { Some(status.code) } else { None }
}
