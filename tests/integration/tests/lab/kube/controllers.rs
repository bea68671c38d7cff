//! Clients that use several controllers.

use berth_integration::{World, wait_until};
use bytes::Bytes;
use http_body_util::{BodyExt as _, Full};
use hyper::Request;
use hyper_util::rt::TokioIo;
use serde_json::Value;
use tokio::net::{TcpListener, TcpStream};

use super::kubectl::{Kubectl, Proxy};
use crate::DOMAIN_CHANGE_TIMEOUT;

fn api_address(world: &World, controller: &str) -> String {
    format!("10.88.{}.1{}:7440", world.lab().number(), &controller[1..])
}

/// Passes each connection to the first controller that accepts it, as a load balancer does. Returns its address.
async fn start_balancer(world: &World) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let controllers: Vec<_> = world.controllers().iter().map(|name| api_address(world, name)).collect();
    tokio::spawn(async move {
        while let Ok((mut client, _)) = listener.accept().await {
            for controller in &controllers {
                if let Ok(mut server) = TcpStream::connect(controller).await {
                    tokio::spawn(async move { tokio::io::copy_bidirectional(&mut client, &mut server).await });
                    break;
                }
            }
        }
    });
    address
}

#[tokio::test(flavor = "multi_thread")]
async fn kubectl_goes_on_when_its_controller_is_killed() {
    let world = World::up(0).await;
    let balancer = start_balancer(&world).await;
    for controller in world.controllers() {
        let path = world.lab().config_path(&controller).unwrap();
        let earlier = std::fs::read_to_string(&path).unwrap();
        std::fs::write(path, format!("api_names = ['{balancer}']\n{earlier}")).unwrap();
        world.stop(&controller);
        world.start(&controller);
    }
    let kubectl = Kubectl::new(&world).await;
    assert!(kubectl.run_ok("kubectl config view").await.contains(&format!("server: https://{balancer}")));
    for controller in world.controllers() {
        let server = api_address(&world, &controller);
        let line = format!("kubectl --server https://{server} --tls-server-name 127.0.0.1 get namespaces");
        let has_name = async || {
            Some(kubectl.run(&line).await)
                .filter(|output| output.exit != Some(0))
                .map_or(Ok(()), |output| Err(output.err))
        };
        wait_until("its certificate has the shared address", DOMAIN_CHANGE_TIMEOUT, has_name).await;
    }
    let before = kubectl.run_ok("kubectl create configmap before -o jsonpath='{.metadata.resourceVersion}'").await;
    world.kill9("c1");
    world.leader().await;
    kubectl.run_ok("kubectl create configmap after").await;
    // A watch goes on at another controller.
    let path = format!("/api/v1/configmaps?watch=true&timeoutSeconds=2&resourceVersion={before}");
    let event: Value = serde_json::from_str(&kubectl.run_ok(&format!("kubectl get --raw '{path}'")).await).unwrap();
    assert_eq!((event["type"].as_str(), event["object"]["metadata"]["name"].as_str()), (Some("ADDED"), Some("after")));
}

/// Reads a counter and writes the next number, until that has succeeded this many times.
async fn count_up(proxy: &Proxy, times: u32) {
    let stream = TcpStream::connect(&proxy.address).await.unwrap();
    let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(stream)).await.unwrap();
    tokio::spawn(connection);
    let mut send = async |method: &str, body: String| {
        let request = Request::builder().method(method).uri("/api/v1/namespaces/default/configmaps/counter");
        let request = request.header("Host", "localhost").header("Content-Type", "application/json");
        sender.ready().await.unwrap();
        let response = sender.send_request(request.body(Full::new(Bytes::from(body))).unwrap()).await.unwrap();
        let code = response.status().as_u16();
        (code, serde_json::from_slice::<Value>(&response.collect().await.unwrap().to_bytes()).unwrap())
    };
    let mut done = 0;
    while done < times {
        let (code, mut object) = send("GET", String::new()).await;
        if code == 429 {
            continue;
        }
        let count: u32 = object["data"]["count"].as_str().unwrap_or_else(|| panic!("{object}")).parse().unwrap();
        object["data"]["count"] = (count + 1).to_string().into();
        let (code, answer) = send("PUT", object.to_string()).await;
        assert!([200, 409, 429].contains(&code), "{answer}");
        done += u32::from(code == 200);
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "takes minutes; run by ./x soak kube"]
async fn two_clients_lose_none_of_10_000_updates() {
    let world = World::up(0).await;
    let kubectl = Kubectl::new(&world).await;
    kubectl.run_ok("kubectl create configmap counter --from-literal count=0").await;
    let proxy =
        async |controller: String| kubectl.proxy(&format!("https://{}", api_address(&world, &controller))).await;
    let (first, second) = (proxy(world.leader().await).await, proxy(world.follower().await).await);
    tokio::join!(count_up(&first, 5000), count_up(&second, 5000));
    assert_eq!(kubectl.run_ok("kubectl get configmap counter -o jsonpath='{.data.count}'").await, "10000");
}
