//! The Kubernetes API, with real kubectl and real guests.

mod controllers;
mod kubectl;

use std::path::Path;

use berth_integration::{World, tiny_image};
use futures::{SinkExt as _, StreamExt as _};
use tokio::net::TcpStream;
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::tungstenite::client::IntoClientRequest as _;

use crate::file_server::FileServer;
use crate::wait_until_booted;
use kubectl::Kubectl;

#[tokio::test(flavor = "multi_thread")]
async fn kubectl_manages_objects_and_accounts() {
    let world = World::up_with_empty_machines(1, 0, 0).await;
    world.create_image_without_file().await;
    let kubectl = Kubectl::new(&world).await;
    kubectl.assert_transcript("objects").await;
    kubectl.assert_transcript("access").await;

    // The transcripts have put this text into a Secret, a ConfigMap, user data and an annotation.
    kubectl.run_ok("berth cluster backup backup && berth history list -o json > history").await;
    let data = world.lab().state_dir().display().to_string();
    let search = |text: &str| format!("grep -rlaE '{text}' backup history {data}");
    assert_ne!(kubectl.run(&search("configmap-front")).await.out, "", "the search finds what is not sealed");
    assert_eq!(kubectl.run(&search("swordfish|c3dvcmRmaXNo")).await.out, "");
}

#[tokio::test(flavor = "multi_thread")]
async fn applied_vm_boots_and_is_removed_with_its_parts() {
    let world = World::up_with_empty_machines(1, 0, 1).await;
    let server = FileServer::start(&world, std::fs::read(&tiny_image().path).unwrap()).await;
    let kubectl = Kubectl::new(&world).await;
    let manifest = Path::new(kubectl::FILES).join("web.yaml");
    kubectl.run_ok(&format!("sed 's|URL|{}|' {} > vm.yaml", server.url(), manifest.display())).await;
    kubectl.assert_transcript("vm-start").await;
    wait_until_booted(&world, "web").await;

    let proxy = kubectl.proxy("").await;
    let connect = async |subresource: &str| {
        let path =
            format!("apis/subresources.kubevirt.io/v1/namespaces/default/virtualmachineinstances/web/{subresource}");
        let mut request = format!("ws://{}/{path}", proxy.address).into_client_request().unwrap();
        request.headers_mut().insert("Sec-WebSocket-Protocol", "plain.kubevirt.io".parse().unwrap());
        tokio_tungstenite::client_async(request, TcpStream::connect(&proxy.address).await.unwrap()).await.unwrap().0
    };
    for (subresource, input, expected) in [("console", "typed-here", "typed-here"), ("vnc", "", "RFB 003.008")] {
        let (mut socket, mut output) = (connect(subresource).await, String::new());
        socket.send(Message::binary(input)).await.unwrap();
        while !output.contains(expected) {
            let message = tokio::time::timeout(crate::BOOT_TIMEOUT, socket.next()).await;
            let message =
                message.unwrap_or_else(|_| panic!("{subresource} has sent only {output:?}")).unwrap().unwrap();
            output.push_str(&String::from_utf8_lossy(&message.into_data()));
        }
    }
    kubectl.assert_transcript("vm-delete").await;
    assert_eq!(world.host("h1").domain_names(), [""; 0]);
}

#[tokio::test(flavor = "multi_thread")]
async fn kubectl_migrates_a_vm_and_drains_its_host() {
    let world = World::up(2).await;
    world.add_idle_image().await;
    let kubectl = Kubectl::new(&world).await;
    kubectl.assert_transcript("drain").await;
}
