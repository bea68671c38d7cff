//! Measures the time of a change in `apply`, with history and digest, and the size of the history. Run it with
//! `--release`.

#![expect(clippy::print_stdout, reason = "it is a measurement, and prints what it found")]

use std::collections::BTreeMap;
use std::time::Instant;

use berth_model::image::ImageRef;
use berth_model::mobility::VmMobility;
use berth_model::placement::Rules;
use berth_model::vm::{Guest, GuestDns, Machine, Performance, RunStrategy, Tuning, VmSpec};
use berth_model::{Actor, ActorRole, Bytes, Millis, Name, Timestamp, Uid, VmUid};
use berth_state::{Batch, Body, Cluster, Command, Precondition, apply, record};

const VM_COUNT: u64 = 10_000;
const CHANGE_COUNT: u64 = 300_000;

fn main() {
    let actor = Actor { role: ActorRole::Controller, name: "leader".into() };
    let mut at = Timestamp::from_millis(1_800_000_000_000);
    let mut cluster = Cluster::default();
    let mut run = |cluster: &mut Cluster, body: Body| {
        at = at.plus(Millis(1));
        let command = Command { request: None, actor: actor.clone(), body };
        let (answers, _) = apply::apply(cluster, &Batch { proposed_at: at, commands: vec![command] });
        assert!(answers[0].result.is_ok(), "{answers:?}");
    };
    let id = "bench".parse().expect("a good id");
    run(&mut cluster, Body::Bootstrap { cluster: id, version: Cluster::NEWEST_VERSION });
    let spec = VmSpec {
        instance_type: None,
        cpus: 2,
        memory: Bytes::mib(512),
        preference: None,
        performance: Performance::High,
        tuning: Tuning::of(Performance::High),
        guest: Guest::defaults(),
        devices: Vec::new(),
        nics: Vec::new(),
        dns: GuestDns::default(),
        rules: Rules::default(),
        image: ImageRef {
            name: "tiny".parse().expect("a good name"),
            sha256: berth_model::image::Sha256Digest([7; 32]),
            virtual_size: Bytes::mib(64),
        },
        disk_size: Bytes::mib(64),
        disks: Vec::new(),
        run: RunStrategy::Always,
        grace: VmSpec::DEFAULT_GRACE_PERIOD,
        user_data: None,
        machine: Machine::default(),
        mobility: VmMobility::default(),
    };
    let vm = |number: u64| VmUid(Uid::from_bits(u128::from(number) * 0x9e37_79b9_7f4a_7c15_f39c_c060));
    for number in 0..VM_COUNT {
        let name: Name = format!("vm-{number}").parse().expect("a good name");
        let labels = BTreeMap::from([("tier".to_owned(), "web".to_owned())]);
        let (project, annotations) = (Name::default_project(), BTreeMap::new());
        let spec = Box::new(spec.clone());
        run(&mut cluster, Body::CreateVm { uid: vm(number), project, name, labels, annotations, spec });
    }
    let started = Instant::now();
    for number in 0..CHANGE_COUNT {
        let run_strategy =
            if (number / VM_COUNT).is_multiple_of(2) { RunStrategy::Halted } else { RunStrategy::Always };
        run(
            &mut cluster,
            Body::SetRun { vm: vm(number % VM_COUNT), run: run_strategy, expect: Precondition::default() },
        );
        // A publisher does the same after each entry. The clone makes every later change copy its path.
        std::hint::black_box(cluster.clone());
    }
    let elapsed = started.elapsed();
    println!("{:.2} µs a change", elapsed.as_secs_f64() * 1e6 / 300_000.0);
    let history = &cluster.history;
    println!(
        "history of {} changes: {} bytes uncompressed, {} bytes in memory",
        history.len(),
        history.uncompressed_bytes(),
        history.memory_bytes()
    );
    let started = Instant::now();
    let verified = berth_state::history::verify_links(history, None).expect("the history is intact");
    println!("{} history records verified in {:.0?}", verified.checked_record_count, started.elapsed());
    let started = Instant::now();
    let snapshot = record::encode_snapshot(&cluster).expect("the state can be encoded");
    println!("a snapshot of {} bytes in {:.0?}", snapshot.len(), started.elapsed());
    let started = Instant::now();
    let restored = record::decode_snapshot(&snapshot).expect("the snapshot can be decoded");
    println!("the snapshot was read in {:.0?}", started.elapsed());
    assert!(restored.digest() == cluster.digest());
}
