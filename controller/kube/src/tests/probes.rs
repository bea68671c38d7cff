//! Readiness and liveness probes, with guests whose answer the test chooses.

use berth_model::testing::vm_spec;
use berth_model::{Bytes, VmUid};

use super::*;
use crate::GuestCheck;
use crate::json::Json as _;
use crate::translate::probe::{READINESS, probe};

const VM: &str = "/apis/kubevirt.io/v1/namespaces/default/virtualmachines/vm-1";

fn machine(spec: &Value) -> Value {
    json!({"spec": {"template": {"spec": spec}}})
}

impl Test {
    async fn with_probed_vm(spec: &Value) -> (Self, VmUid) {
        let mut world = World::with_migrating_hosts();
        let vm = world.add_running_vm(1, vm_spec(1, Bytes::mib(256)), 1);
        let test = Self::with(world);
        tokio::spawn(test.inner.api.clone().run_probes());
        test.merge(VM, &machine(spec)).await;
        (test, vm)
    }

    async fn answer_probes(&self, result: Option<bool>, seconds: u64) {
        self.inner.check_result.send_replace(result);
        tokio::time::sleep(Duration::from_secs(seconds)).await;
    }

    async fn is_ready(&self) -> bool {
        let (vm, instance) = (self.get(VM).await, self.get(&VM.replace("machines", "machineinstances")).await);
        assert_eq!(vm["status"]["conditions"][0], instance["status"]["conditions"][0]);
        assert_eq!(vm["status"]["ready"].is_true(), vm["status"]["conditions"][0]["status"] == "True");
        vm["status"]["ready"].is_true()
    }
}

#[tokio::test(start_paused = true)]
async fn vm_is_ready_while_its_probe_passes() {
    let readiness = json!({"tcpSocket": {"port": 80}, "initialDelaySeconds": 30, "successThreshold": 2});
    let (test, _) = Test::with_probed_vm(&json!({"readinessProbe": readiness})).await;
    for (result, seconds, is_ready) in [
        (Some(true), 35, false),
        (Some(true), 10, true),
        (None, 100, true),
        (Some(false), 15, true),
        (Some(false), 25, false),
    ] {
        test.answer_probes(result, seconds).await;
        assert_eq!(test.is_ready().await, is_ready, "{result:?} for {seconds} s");
    }
}

#[tokio::test(start_paused = true)]
async fn only_failures_of_the_guest_restart_it() {
    let liveness = json!({"guestAgentPing": {}, "periodSeconds": 2, "failureThreshold": 5});
    let (test, vm) = Test::with_probed_vm(&json!({"livenessProbe": liveness})).await;
    let before = test.cluster().vms[&vm].restart_count;
    for (result, seconds) in [(None, 100), (Some(false), 6), (Some(true), 6), (Some(false), 6)] {
        test.answer_probes(result, seconds).await;
    }
    assert_eq!(test.cluster().vms[&vm].restart_count, before);
    test.answer_probes(Some(false), 100).await;
    assert_eq!(test.cluster().vms[&vm].restart_count, before + 1);
}

#[tokio::test(start_paused = true)]
async fn probes_that_cannot_work_are_refused() {
    let (test, _) = Test::with_probed_vm(&json!({})).await;
    for wrong in [
        json!({"exec": {"command": ["true"]}}),
        json!({"tcpSocket": {"port": "http"}}),
        json!({"tcpSocket": {"port": 80, "host": "192.0.2.1"}}),
        json!({"httpGet": {"port": 80, "scheme": "HTTPS"}}),
        json!({"httpGet": {"port": 80, "path": "/a b"}}),
        json!({"httpGet": {"port": 80, "httpHeaders": [{"name": "A", "value": "b\r\nC: d"}]}}),
    ] {
        test.refused(422, &format!("PATCH {VM} {MERGE}"), &machine(&json!({"readinessProbe": wrong}))).await;
    }
}

#[test]
fn http_probe_sends_its_path_and_headers() {
    let get = json!({"port": 80, "path": "health?a=b", "httpHeaders": [{"name": "host", "value": "shop"}]});
    let found = probe(&json!({"readinessProbe": {"httpGet": get, "timeoutSeconds": 4}}), READINESS).unwrap().unwrap();
    let request = "GET /health?a=b HTTP/1.1\r\nConnection: close\r\nhost: shop\r\n\r\n".to_owned();
    assert_eq!((found.check, found.timeout.as_secs()), (GuestCheck::Http { port: 80, request }, 4));
}
