//! Tests against the BMCs of other projects, which `./x soak failover` runs.

use std::time::{Duration, Instant};

use berth_model::failover::{Bmc, PowerAction};

use crate::emulator::{CREDENTIALS, Emulator, Protocol};
use crate::{Error, TIME_LIMIT, read, settings, switch};

const UUID: &str = "00112233-4455-6677-8899-aabbccddeeff";
const SECRET: &[u8] = CREDENTIALS.as_bytes();

#[tokio::test]
async fn sushy_tools_switches_its_machine() {
    switches_its_machine(Protocol::Redfish).await;
}

#[tokio::test]
async fn ipmi_sim_switches_its_machine() {
    switches_its_machine(Protocol::Ipmi).await;
}

async fn switches_its_machine(protocol: Protocol) {
    let log = tempfile::NamedTempFile::new().unwrap();
    let emulator = Emulator::start(protocol, "127.0.0.1", UUID, &format!("echo $1 >>{}", log.path().display())).await;
    let bmc = settings(&emulator.url, emulator.fingerprint.as_deref());
    let reading = crate::check(&bmc, SECRET).await.unwrap();
    assert_eq!((reading.machine_uuids[0].as_str(), reading.is_off), (UUID, false));
    for wrong in ["operator:wrong", "nobody:hunter2"] {
        assert_eq!(switch(&bmc, wrong.as_bytes(), PowerAction::Off).await, Err(Error::Login));
    }

    for action in [PowerAction::Reset, PowerAction::Off, PowerAction::Off, PowerAction::On] {
        switch(&bmc, SECRET, action).await.unwrap();
        wait_for_power(&bmc, action == PowerAction::Off).await;
    }
    assert_eq!(std::fs::read_to_string(log.path()).unwrap(), "off\non\noff\non\n");

    let freeze = format!("kill -STOP {}", emulator.process_id());
    assert!(std::process::Command::new("sh").args(["-c", &freeze]).status().unwrap().success());
    let started = Instant::now();
    assert!(matches!(read(&bmc, SECRET).await, Err(Error::Silent | Error::Unreachable(_))));
    assert!(started.elapsed() < TIME_LIMIT + Duration::from_secs(1));
}

async fn wait_for_power(bmc: &Bmc, is_off: bool) {
    let started = Instant::now();
    while read(bmc, SECRET).await.unwrap().is_off != is_off {
        assert!(started.elapsed() < Duration::from_secs(20), "the power has not changed");
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
}
