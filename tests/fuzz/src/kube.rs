//! Requests to the Kubernetes API: its paths, selectors, decoders and patches.

use berth_control::Consistency;
use berth_kube::testing::TestApi;

use crate::test_controller::{CLUSTER, run};

/// Requests are separated by a byte that no text has. Each is a line as in [`TestApi::request`], and a body.
pub(crate) fn take(bytes: &[u8]) {
    let test = TestApi::new(&CLUSTER);
    for request in bytes.split(|byte| *byte == 0xfe) {
        let (line, body) = request.split_at(request.iter().position(|byte| *byte == b'\n').unwrap_or(request.len()));
        let (line, body) = (String::from_utf8_lossy(line), body.get(1..).unwrap_or_default());
        let before = test.controller.control.view(Consistency::Stale);
        let before = run(before).expect("the state can be read").revision;
        let Some(response) = run(test.request(Some(TestApi::operator()), &line, body)) else { continue };
        assert_ne!(response.status(), 500, "{line}");
        let after = run(test.controller.control.view(Consistency::Stale)).expect("the state can be read");
        // A collection is deleted one object at a time.
        let is_atomic = !line.starts_with("DELETE");
        assert!(
            response.status().is_success() || !is_atomic || after.revision == before,
            "refused, but executed: {line}"
        );
    }
}
